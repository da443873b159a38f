package main

import (
	"context"
	"encoding/json"
	"errors"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/produce"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clienttest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// runningLine is a command line that runs beside the test.
type runningLine struct {
	Stdout, Stderr system.Output
	code           chan cli.ExitCode
}

// startLine runs a command line in the background against a TCP address.
func startLine(ctx context.Context, addr string, stdin io.Reader, args ...string) *runningLine {
	return startIn(ctx, cli.World{Env: []string{"MILLRACE_ADDR=" + addr}, Stdin: stdin, Now: time.Now}, args...)
}

// background runs a command line in the background against b.
func background(ctx context.Context, b *brokertest.Broker, stdin io.Reader, args ...string) *runningLine {
	return startIn(ctx, worldOf(b, stdin, nil, nil), args...)
}

// startOnMemnet runs a command line in the background against an address of memnet.
func startOnMemnet(ctx context.Context, addr string, stdin io.Reader, args ...string) *runningLine {
	return startIn(ctx, cli.World{Env: []string{"MILLRACE_ADDR=" + addr}, Stdin: stdin, Now: time.Now, Dialer: memnet.Dial}, args...)
}

func startIn(ctx context.Context, w cli.World, args ...string) *runningLine {
	r := &runningLine{code: make(chan cli.ExitCode, 1)}
	w.Stdout, w.Stderr = &r.Stdout, &r.Stderr
	go func() { r.code <- cli.Run(ctx, commands, args, w) }()
	return r
}

// wait returns the outcome of the command once it has ended.
func (r *runningLine) wait() outcome {
	code := <-r.code
	return outcome{code, r.Stdout.String(), r.Stderr.String()}
}

func TestFollowerReportsDisconnectAndReconnectOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		for _, quiet := range []bool{false, true} {
			b := testenv.Start(t)
			must(t, b, "", "produce", "t", "before")
			ctx, cancel := context.WithCancel(context.Background())
			defer cancel()
			args := []string{"consume", "t", "--follow", "--from", "start"}
			if quiet {
				args = append(args, "-q")
			}
			r := background(ctx, b, nil, args...)
			testenv.Sleep(settle)
			require.Equal(t, "before\n", r.Stdout.String())
			b.Restart(true)
			must(t, b, "", "produce", "t", "after")
			testenv.Sleep(settle)
			require.Equal(t, "before\nafter\n", r.Stdout.String())
			cancel()
			require.Equal(t, cli.ExitOK, <-r.code)
			want := 1
			if quiet {
				want = 0
			}
			require.Equal(t, want, strings.Count(r.Stderr.String(), "connection to "+b.Addr()+" lost"), r.Stderr.String())
			require.Equal(t, want, strings.Count(r.Stderr.String(), "connected to "+b.Addr()+" again"), r.Stderr.String())
		}
	})
}

func TestConsumerReportsALostBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "a")
		r := background(context.Background(), b, nil, "consume", "t", "-n", "2", "--timeout", "1s")
		testenv.Sleep(100 * time.Millisecond)
		require.Equal(t, "a\n", r.Stdout.String())
		b.Stop()
		require.Equal(t, cli.ExitUnreachable, <-r.code)
		require.Contains(t, r.Stderr.String(), "the connection was lost and not restored within 1s; 1 message read")
	})
}

func TestProducerReportsAFullDiskImmediately(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := clienttest.ListenWith(t, memnet.Listen)
		r := startOnMemnet(context.Background(), s.Addr(), strings.NewReader("a\n"), "produce", "t", "-", "--timeout", "2s")
		conn := s.Greet()
		conn.Open(1)
		full := &protocol.Error{Code: protocol.NoSpace, Detail: "the disk is full"}
		conn.RefuseRun(conn.Run(), full)
		synctest.Wait()
		require.Contains(t, r.Stderr.String(), "NO_SPACE: the disk is full; trying again")
		conn.Run() // the retry, which gets no response
		require.Equal(t, cli.ExitTimeout, <-r.code)
		require.Equal(t, 1, strings.Count(r.Stderr.String(), "trying again"))
		require.Regexp(t, `first failure at line 1 of standard input: 0 messages acknowledged, 1 failed: .*\(NO_SPACE since [\d-]+T[\d:]+Z\)`, r.Stderr.String())
		require.Contains(t, r.Stderr.String(), "1 failed (1 UNKNOWN_OUTCOME)")
	})
}

func TestConsumeWaitsForItsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "orders")
		for _, flags := range []string{"", "--follow", "-n 1"} {
			got := talk(b, "", append([]string{"consume", "order"}, strings.Fields(flags)...)...)
			require.Equal(t, cli.ExitNotFound, got.code)
			require.Contains(t, got.stderr, `UNKNOWN_TOPIC: there is no topic "order"; did you mean orders? To create it: millrace topics create order, or produce to it first; --wait waits for it`)
		}
		got := talk(b, "", "consume", "order", "--wait", "--timeout", "1s")
		require.Equal(t, cli.ExitTimeout, got.code)
		require.Contains(t, got.stderr, "within 1s")

		r := background(context.Background(), b, nil, "consume", "order", "--wait", "--follow", "-n", "2")
		testenv.Sleep(settle)
		require.Contains(t, r.Stderr.String(), "waiting for the topic order")
		must(t, b, "", "produce", "order", "a", "b")
		require.Equal(t, cli.ExitOK, <-r.code)
		require.Equal(t, "a\nb\n", r.Stdout.String())
	})
}

func TestOffsetIsCheckedInEveryPartitionBeforeAnythingIsPrinted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "-p", "2")
		must(t, b, "a\nb\nc\n", "produce", "t", "-", "-q", "--partition", "0")
		got := talk(b, "", "consume", "t", "--from", "2")
		require.Equal(t, outcome{cli.ExitRuntime, "", "millrace: OFFSET_OUT_OF_RANGE: offset 2 is outside: t/1 has [0, 0); " +
			"begin at start, end or -N, or name a partition with --partition\n"}, got)
		require.Equal(t, "c\n", must(t, b, "", "consume", "t", "--from", "2", "--partition", "0"))
		for line, want := range map[string]string{"--from 5 --to 2": "--to 2 is before --from 5", "--from -1 --to -2": "is before", "--from end --to start": "is before",
			"--from @2026-01-02 --to @2026-01-01": "is before"} {
			got := talk(b, "", append([]string{"consume", "t"}, strings.Fields(line)...)...)
			require.Equal(t, cli.ExitUsage, got.code, line)
			require.Contains(t, got.stderr, want)
		}
		got = talk(b, "", "consume", "t", "--from", "1", "--to", "1", "--partition", "0")
		require.Equal(t, outcome{cli.ExitOK, "", "--from and --to are the same, so the range is empty\n"}, got)
	})
}

func TestProduceReportsWhereItStopped(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "max_message_bytes=1KiB")
		big := strings.Repeat("x", 2000)
		got := talk(b, "ok\n"+big+"\n", "produce", "t", "-")
		require.Contains(t, got.stderr, "first failure at line 2 of standard input: 1 message acknowledged, 1 failed")
		require.Contains(t, got.stderr, "1 failed (1 TOO_LARGE)")
		require.Contains(t, got.stderr, "raise it with: millrace topics set t max_message_bytes=2KiB")
		must(t, b, "", "topics", "set", "t", "max_message_bytes=2KiB")
		must(t, b, "", "produce", "t", big)

		file := filepath.Join(t.TempDir(), "big")
		require.NoError(t, os.WriteFile(file, []byte(big+big), 0o600))
		got = talk(b, "", "produce", "t", "a", "b", "--file", file)
		require.Contains(t, got.stderr, "stopped at "+file+", 2 of 3 were acknowledged: TOO_LARGE: ")
		require.Equal(t, 2, strings.Count(got.stdout, "\n"))

		got = talk(b, "ok\n"+big+big+"\n", "produce", "t", "-", "-o", "json")
		var facts produce.StreamFacts
		require.NoError(t, json.Unmarshal([]byte(got.stdout), &facts))
		require.Equal(t, map[string]int64{"TOO_LARGE": 1}, facts.Errors)
		require.Contains(t, got.stderr, `"code":"TOO_LARGE","exit":1`)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "produce", "t", "--file", t.TempDir()).code)
	})
}

// sameLine is a reader that repeats line forever.
type sameLine struct{ line string }

// Read fills p from the line.
func (e sameLine) Read(p []byte) (int, error) { return copy(p, e.line), nil }

func TestProduceReportsUnreadInput(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "max_message_bytes=1KiB")
		got := talkContext(context.Background(), b, sameLine{strings.Repeat("x", 1999) + "\n"}, "produce", "t", "-")
		require.Equal(t, cli.ExitRuntime, got.code)
		require.Contains(t, got.stderr, "and the input was not read to its end: TOO_LARGE")
	})
}

func TestProducePrintsCSVHeaderOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		require.Regexp(t, `^topic,partition,offset,bytes,level,ms\nt,0,0,1,durable,[^,]+\nt,0,1,1,durable,[^,]+\nt,0,2,1,durable,[^,]+\n$`,
			must(t, b, "", "produce", "t", "a", "b", "c", "-o", "csv"))
	})
}

func TestBadNamesAndAddressesAreUsageErrors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for _, line := range []string{"produce a/b x", "consume a/b", "topics show a/b", "topics rm a/b --yes", "topics create a/b", "topics set a/b partitions=2",
			"topics create a/b --dry-run", "topics set a/b partitions=2 --dry-run"} {
			got := talk(b, "", strings.Fields(line)...)
			require.Equal(t, cli.ExitUsage, got.code, "%s: %s", line, got.stderr)
		}
		for _, addr := range []string{"h:", "h:x", "h:0"} {
			for _, verb := range []string{"health", "produce t a", "consume t", "topics ls"} {
				got := runLine(commands, nil, append(strings.Fields(verb), "-a", addr)...)
				require.Equal(t, cli.ExitUsage, got.code, "%s: %s", verb, got.stderr)
				require.Contains(t, got.stderr, "bad address")
			}
		}
	})
}

func TestInterruptedProducerReportsPendingMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		in, feed := io.Pipe()
		defer func() { require.NoError(t, errors.Join(in.Close(), feed.Close())) }()
		ctx, cancel := context.WithCancel(context.Background())
		defer cancel()
		r := background(ctx, b, in, "produce", "t", "-", "--timeout", "2m")
		_, err := io.WriteString(feed, "a\n")
		require.NoError(t, err)
		testenv.Sleep(settle)
		require.Equal(t, "a\n", talk(b, "", "consume", "t").stdout)
		b.Stop()
		_, err = io.WriteString(feed, "b\nhalf a line")
		require.NoError(t, err)
		synctest.Wait()
		cancel()
		require.NoError(t, feed.CloseWithError(ctx.Err())) // what an interrupted read of a file returns
		testenv.Sleep(settle)
		require.Contains(t, r.Stderr.String(), "; press Ctrl-C again to abort")
		b.Resume()
		require.Equal(t, cli.ExitRuntime, <-r.code)
		require.Equal(t, "a\nb\n", must(t, b, "", "consume", "t"))
	})
}

func TestInterruptWhileConnectingIsNotABrokerError(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ctx, cancel := context.WithCancel(context.Background())
		cancel()
		for _, line := range []string{"health", "topics ls", "produce t m"} {
			r := background(ctx, b, nil, strings.Fields(line)...)
			require.Equal(t, cli.ExitRuntime, <-r.code, "%s: %s", line, r.Stderr.String())
			require.Contains(t, r.Stderr.String(), "interrupted", line)
		}
	})
}
