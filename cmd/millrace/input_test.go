package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"regexp"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestProduceReadsTypedInput(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		for n, c := range []struct{ in, flags, want string }{
			{"a\r\n\r\nb\rc\r\n", "", "|a|;||;|b\rc|;"},
			{"\ufeffk:v\r\n", "--split-key :", "k|v|;"},
			{"\ufeffa\r\n", "--raw", "|\ufeffa\r|;"},
			{"\xff\xfea\x00", "--raw", "|\xff\xfea\x00|;"},
			{"a\x00b\x00", "", "|a\x00b\x00|;"},
			{"a\rb\r", "--raw", "|a\rb\r|;"},
			{"a:1\n\nb:2\r\n \r\n\n", "--split-key :", "a|1|;b|2|;"},
			{"a:1\n\nb:2\n\n", "--split-key : --atomic", "a|1|;b|2|;"},
			{"k\tv\\tw\nk\t\n", `--split-key \t`, `k|v\tw|;k||;`},
			{"a,b:v\n", "--split-key :", "a,b|v|;"},
			{"v", "-H url=http://x -H a=b=c -H u:http://x?a=b -H s://x=y", "|v|url=http://x,a=b=c,u=http://x?a=b,s=//x=y;"},
			{`{ "value" : [ "}\\" , {"a":[]} ] , "headers" : [ ] }` + "\r" + `{"v\u0061lue":"a\",:"}` + "\r", "--input json", `|[ "}\\" , {"a":[]} ]|;|a",:|;`},
			{`{"topic":"old","partition":3,"value":"v"}`, "--input json", "|v|;"},
			{"v", "-H t:12:30", "|v|t=12:30;"},
			{"\ufeff" + `{"key":7,"value":{"a": 1},"headers":{"h":"\ud83d\ude00\\ud83d"}}` + "\r\n\r\n", "--input json -H i:j", `7|{"a": 1}|h=😀\ud83d,i=j;`},
		} {
			topic := fmt.Sprint("t", n)
			got := talkContext(t.Context(), b, iotest.HalfReader(strings.NewReader(c.in)), append([]string{"produce", topic}, strings.Fields(c.flags)...)...)
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			require.Equal(t, c.want, must(t, b, "", "consume", topic, "-f", "%k|%s|%h;"), "%q", c.in)
			require.NotContains(t, got.stderr, "warning")
		}
		require.Contains(t, talk(b, "", "produce", "h", "v", "-H", "type=order:placed").stderr, "write type:order:placed")
		must(t, b, "", "produce", "h", "v", "-H", "url=http://x")
		require.Equal(t, `[{"name":"url","value":"http://x"}]`, must(t, b, "", "consume", "h", "-f", "%h{json}"))
	})
}

// expire turns the messages of the queue q, which have a TTL of 1 s, into dead letters.
func expire(t *testing.T, b *brokertest.Broker, topic string) {
	testenv.Sleep(settle)
	require.Empty(t, must(t, b, "", "consume", topic, "--queue", "q", "--idle", "5s"))
}

func TestProduceRestoresJSONOutput(t *testing.T) {
	const messages = `{"key":"k1","value_base64":"AP8KAQ==","headers":[{"name":"h","value":"v"},{"name":"h","value":""},{"name_base64":"/w==","value_base64":"/g=="}],"lane":"high"}
{"key_base64":"/w==","value":"two\nlines\r","headers":[]}
{"key":"k3","value":null,"headers":[],"lane":"background"}
{"key":null,"value":"","headers":[]}
`
	place := regexp.MustCompile(`"topic":.*?"timestamp":"[^"]*",`)
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		restored := func(topic, lines string) []string {
			must(t, b, "", "topics", "create", topic, "--partitions", "4")
			must(t, b, lines, "produce", topic, "--input", "json")
			return strings.Fields(place.ReplaceAllString(must(t, b, "", "consume", topic, "-o", "json"), ""))
		}
		want := strings.Fields(messages)
		require.ElementsMatch(t, want, restored("a", messages))
		require.ElementsMatch(t, want, restored("b", must(t, b, "", "consume", "a", "-o", "json")))
		require.ElementsMatch(t, want, restored("c", must(t, b, "", "consume", "a", "-g", "g", "--to", "end", "-o", "json")))
		must(t, b, "", "subs", "create", "a", "q")
		require.ElementsMatch(t, want, restored("d", must(t, b, "", "peek", "a", "--queue", "q", "-o", "json")))
		require.ElementsMatch(t, want, restored("e", must(t, b, "", "consume", "a", "--queue", "q", "-n", "4", "-o", "json")))

		must(t, b, "", "topics", "create", "x")
		must(t, b, "", "subs", "create", "x", "q", "dead_expired=1")
		must(t, b, messages, "produce", "x", "--input", "json", "--ttl", "1s")
		expire(t, b, "x")
		require.ElementsMatch(t, want, restored("f", must(t, b, "", "dlq", "export", "x")))
	})
}

func TestProduceNamesTheInvalidJSONLine(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		cases := map[string]string{
			"{\x00}\x00":                            "UTF-16",
			`{}`:                                    `no "value"`,
			`text`:                                  "not a JSON object",
			`[{"value":"v"}]`:                       "not a JSON object",
			`{`:                                     "the line ends inside the object",
			`{"value":"v",}`:                        "invalid JSON",
			`{"value":"v"}{"value":"w"}`:            "after the object",
			`{"key":"k"}`:                           `no "value"`,
			`{"value":"v","header":[]}`:             "did you mean headers?",
			`{"value":"v","value":"w"}`:             "given twice",
			`{"value":"v","value_base64":"dg=="}`:   "both",
			`{"value_base64":"d!=="}`:               "illegal base64",
			`{"value":"\ud83d"}`:                    "unpaired surrogate",
			"{\"value\":\"\xff\"}":                  "not valid UTF-8",
			`{"value":"v","priority":"urgent"}`:     "not one of critical",
			`{"value":"v","headers":[{"value":1}]}`: `header 1: no "name"`,
			`{"value":null,"incomplete":"message"}`: "the dead letter lacks",
			`{"value":null,"state":"ready"}`:        "peek could not read",

			`{"offset":1,"timestamp":"1970-01-01T00:00:00Z","value":null,"state":"ready"}`: "peek could not read",
		}
		for line, cause := range cases {
			got := talk(b, `{"value":"before"}`+"\n\n"+line+"\n"+`{"value":"after"}`, "produce", "t", "--input", "json")
			require.Equal(t, cli.ExitRuntime, got.code, line)
			require.Contains(t, got.stderr, "stopped at line 3 of standard input: 1 message acknowledged", line)
			require.Contains(t, got.stderr, cause)
		}
		require.Equal(t, strings.Repeat("before\n", len(cases)), must(t, b, "", "consume", "t"))
		for _, flags := range []string{"v", "--raw", "-k k", "--split-key :", "--file f", "- --file f"} {
			require.Equal(t, cli.ExitUsage, talk(b, "", append([]string{"produce", "t", "--input", "json"}, strings.Fields(flags)...)...).code, flags)
		}
	})
}

func TestVerbAliasesAndDefaultPort(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "produce", "t", "v")
		must(t, b, "", "subs", "create", "t", "q")
		for alias, line := range map[string]string{"topics list": "topics ls", "topics describe t": "topics show t", "subs list t": "subs ls t",
			"subs describe t q": "subs show t q", "groups list": "groups ls", "dlq list t": "dlq ls t", "help user delete": "help user rm"} {
			require.Equal(t, must(t, b, "", strings.Fields(line)...), must(t, b, "", strings.Fields(alias)...))
		}
		w := worldOf(b, nil, nil, nil)
		w.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			if addr != "broker:7654" {
				return nil, fmt.Errorf("dialed %s", addr)
			}
			return b.Dial(ctx, network, b.Addr())
		}
		got := startIn(t.Context(), w, "topics", "delete", "t", "--yes", "--addr", "broker").wait()
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.Equal(t, cli.ExitNotFound, talk(b, "", "topics", "show", "t").code)
	})
}

func TestConsumeWaitsForTheBroker(t *testing.T) {
	for _, flags := range []string{"", "--follow", "-g g", "--queue q"} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			var up atomic.Bool
			w := worldOf(b, nil, nil, nil)
			w.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				if !up.Load() {
					return nil, &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
				}
				return b.Dial(ctx, network, addr)
			}
			args := append([]string{"consume", "t", "-n", "1"}, strings.Fields(flags)...)
			require.Equal(t, cli.ExitUnreachable, startIn(t.Context(), w, args...).wait().code)
			require.Equal(t, cli.ExitUnreachable, startIn(t.Context(), w, append(args, "--wait", "--timeout", "1s")...).wait().code)
			r := startIn(t.Context(), w, append(args, "--wait")...)
			testenv.Sleep(time.Minute)
			must(t, b, "", "produce", "t", "first")
			up.Store(true)
			got := r.wait()
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			require.Equal(t, "first\n", got.stdout)
			require.Equal(t, 1, strings.Count(got.stderr, "waiting for the broker"))
		})
	}
}

// droppedConn discards traffic without an error once it is dropped, as a firewall does.
type droppedConn struct {
	net.Conn
	dropped, keepsWrites *atomic.Bool
}

func (c droppedConn) Write(p []byte) (int, error) {
	if c.dropped.Load() && !c.keepsWrites.Load() {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (c droppedConn) Read(p []byte) (int, error) {
	for {
		if n, err := c.Conn.Read(p); err != nil || !c.dropped.Load() {
			return n, err
		}
	}
}

func TestProduceReplacesASilentlyDroppedConnection(t *testing.T) {
	for _, onlyAnswersLost := range []bool{false, true} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			must(t, b, "", "topics", "create", "t", "--partitions", "8")
			var dropped, keepsWrites atomic.Bool
			var dials atomic.Int32
			keepsWrites.Store(onlyAnswersLost)
			in, feed := io.Pipe()
			w := worldOf(b, in, nil, nil)
			w.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
				conn, err := b.Dial(ctx, network, addr)
				if err == nil && dials.Add(1) == 1 {
					conn = droppedConn{conn, &dropped, &keepsWrites}
				}
				return conn, err
			}
			r := startIn(t.Context(), w, "produce", "t", "--split-key", ":")
			var want []string
			for n := range 40 {
				if n == 5 {
					testenv.Sleep(time.Minute)
					require.EqualValues(t, 1, dials.Load(), "an idle connection is kept")
					dropped.Store(true)
				}
				want = append(want, fmt.Sprint(n))
				_, err := fmt.Fprintf(feed, "%d:%d\n", n, n)
				require.NoError(t, err)
				testenv.Sleep(200 * time.Millisecond)
			}
			require.NoError(t, feed.Close())
			got := r.wait()
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			require.ElementsMatch(t, want, strings.Fields(must(t, b, "", "consume", "t")))
		})
	}
}

func TestConsumeTellsASilentlyDroppedConnectionFromAnIdleTopic(t *testing.T) {
	for flags, whenIdle := range map[string]cli.ExitCode{
		"-n 2":                        cli.ExitTimeout,
		"-n 2 -g g --from start":      cli.ExitTimeout,
		"-n 2 --queue q":              cli.ExitTimeout,
		"--idle 2s -g g --from start": cli.ExitOK,
		"--idle 2s --queue q":         cli.ExitOK,
	} {
		for drop, want := range map[bool]cli.ExitCode{false: whenIdle, true: cli.ExitUnreachable} {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				must(t, b, "", "topics", "create", "t", "--partitions", "4")
				must(t, b, "", "produce", "t", "first")
				var dropped, keepsWrites atomic.Bool
				w := worldOf(b, nil, nil, nil)
				w.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
					conn, err := b.Dial(ctx, network, addr)
					if err != nil {
						return nil, err
					}
					return droppedConn{conn, &dropped, &keepsWrites}, nil
				}
				r := startIn(t.Context(), w, append([]string{"consume", "t"}, strings.Fields(flags)...)...)
				testenv.Sleep(1500 * time.Millisecond)
				dropped.Store(drop)
				got := r.wait()
				require.Equal(t, want, got.code, "%s: %s", flags, got.stderr)
				require.Equal(t, "first\n", got.stdout, flags)
			})
		}
	}
}

// slowConn writes 256 KiB a second.
type slowConn struct{ net.Conn }

func (c slowConn) Write(p []byte) (int, error) {
	testenv.Sleep(time.Duration(len(p)) * time.Second / (256 << 10))
	return c.Conn.Write(p)
}

func TestProduceDoesNotInterruptASlowUpload(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		must(t, b, "", "topics", "create", "t", "max_message_bytes=4MiB")
		w := worldOf(b, strings.NewReader(strings.Repeat("x", 2<<20)), nil, nil)
		w.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := b.Dial(ctx, network, addr)
			return slowConn{conn}, err
		}
		got := startIn(t.Context(), w, "produce", "t").wait()
		require.Equal(t, cli.ExitOK, got.code, got.stderr)
		require.NotContains(t, got.stderr, "lost")
	})
}

func TestLongestTopicNamesHaveDeadLetters(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Dir: t.TempDir()})
		for _, length := range []int{198, protocol.MaxName} {
			topic := strings.Repeat("n", length)
			must(t, b, "", "topics", "create", topic)
			must(t, b, "", "subs", "create", topic, "q", "dead_expired=1")
			must(t, b, "", "produce", topic, "v", "--ttl", "1s")
			expire(t, b, topic)
			b.Restart(true)
			require.Equal(t, "v\n", must(t, b, "", "consume", topic+".dlq"))
			must(t, b, "", "dlq", "show", topic+".dlq/0@0")
			must(t, b, "", "dlq", "redrive", topic, "--yes")
			require.Equal(t, "v\n", must(t, b, "", "consume", topic, "--queue", "q", "-n", "1"))
			must(t, b, "", "topics", "rm", topic+".dlq", "--yes")
		}
		tooLong := strings.Repeat("n", protocol.MaxName+1)
		require.Equal(t, cli.ExitUsage, talk(b, "", "topics", "create", tooLong).code)
		require.Equal(t, cli.ExitUsage, talk(b, "", "topics", "create", tooLong+".dlq").code)
	})
}

func TestCompactCoversTheActiveSegment(t *testing.T) {
	for _, level := range []string{"durable", "written"} {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			must(t, b, "", "topics", "create", "t", "--cleanup", "compact", "--partitions", "4", "--durability", level)
			for round := range 3 {
				var lines []string
				for n := range 100 {
					lines = append(lines, fmt.Sprintf("k%d:%d.%d", n%10, round, n))
				}
				want := lines[90:]
				must(t, b, strings.Join(lines, "\n"), "produce", "t", "--split-key", ":")
				must(t, b, "", "topics", "compact", "t", "--wait")
				require.ElementsMatch(t, want, strings.Fields(must(t, b, "", "consume", "t", "-f", `%k:%s\n`)))
				must(t, b, "", "consume", "t", "-g", "g", "--to", "end") // later rounds have checkpoints
			}
		})
	}
}
