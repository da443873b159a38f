package main

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench"
	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// programVariable makes the test binary millrace itself, as the child processes of
// bench expect their own executable to be.
const programVariable = "MILLRACE_TEST_PROGRAM"

func init() {
	if os.Getenv(programVariable) == "1" {
		if err := os.Unsetenv(programVariable); err != nil {
			panic(err)
		}
		main()
	}
}

// runBenchLine runs a command line whose children are this binary. The broker of --self
// has its data in a directory of the test, which must be empty again at the end.
func runBenchLine(t *testing.T, args ...string) outcome {
	t.Helper()
	system.Test(t)
	t.Setenv(programVariable, "1")
	dir := t.TempDir()
	args = append(args, "--self-dir", dir)
	var stdout, stderr bytes.Buffer
	code := cli.Run(t.Context(), commands, args, cli.World{Env: os.Environ(), Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr, Now: time.Now})
	left, err := filepath.Glob(filepath.Join(dir, "*"))
	require.NoError(t, err)
	require.Empty(t, left, "the broker's directory is removed")
	return outcome{code, stdout.String(), stderr.String()}
}

func TestBenchE2EWritesStableJSON(t *testing.T) {
	file, receipts := filepath.Join(t.TempDir(), "e2e.json"), filepath.Join(t.TempDir(), "receipts")
	got := runBenchLine(t, "bench", "e2e", "-n", "2k", "--clients", "3", "--batch", "50", "--verify", "--self", "--seed", "5", "--json", file, "--receipts", receipts, "-q")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stdout, "verify     0 lost, 0 duplicated, 0 reordered, 0 altered\n")
	require.Empty(t, got.stderr)
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	var object map[string]any
	require.NoError(t, json.Unmarshal(text, &object))
	for name, want := range map[string]any{"schema": 1.0, "scenario": "e2e", "messages": 2000.0, "acked": 2000.0, "size": 100.0,
		"clients": 3.0, "batch": 50.0, "level": "durable", "seed": 5.0} {
		require.Equal(t, want, object[name], name)
	}
	for _, name := range []string{"seconds", "rate", "bytes_per_second"} {
		require.Positive(t, object[name], name)
	}
	require.Contains(t, object["latency_us"], "p999")
	require.Equal(t, map[string]any{"lost": 0.0, "duplicated": 0.0, "reordered": 0.0, "altered": 0.0}, object["verify"])
	require.Positive(t, object["broker"].(map[string]any)["cpu_seconds"])
	require.Positive(t, object["broker"].(map[string]any)["rss_peak_bytes"])
	require.NotEmpty(t, object["kernel"])
	require.NotEqual(t, "unknown", object["file_system"], "the disk of the broker's data")
	onlyReceipt(t, receipts)
}

func TestLatencyUsesATopicAsItIs(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	must(t, b, "", "topics", "create", "t", "partitions=3", "durability=written")
	require.Contains(t, must(t, b, "", "latency", "--topic", "t", "--duration", "20ms", "-o", "csv"), "received,20,")
}

func TestBenchRunsEachScenario(t *testing.T) {
	for name, c := range map[string]struct {
		args string
		want string
	}{
		"produce": {"produce -n 3000 --durable written --repeat 2", "produce  3.00k of 3.00k messages, 100 B each, 10 clients, batches of 100, written, 96 in flight each\n"},
		"consume": {"consume -n 3000 --clients 2", "consume  6.00k of 6.00k messages, 100 B each, 2 clients\n"},
		"latency": {"latency -n 100 --rate 10k --durable written --verify", "100 messages, 100 B each, 1 client, batches of 1, written, 10.0k/s requested\n"},
		"both":    {"e2e -n 1000 --simultaneous --partitions 3 --lockstep --verify", ", lockstep, 3 partitions\n"},
		"queue":   {"queue -n 3000 --workers 2 --ack one --verify", "queue  3.00k of 3.00k messages, 100 B each, 2 workers, 1000 in flight each, acks by one, durable\n"},
		"live":    {"queue -n 3000 --live --prefetch 10 --verify", "account    3000 accepted, 0 ready, 0 leased, 0 retrying, 3000 acked, 0 dead, 0 expired\n"},
		"delay":   {"delay -n 200 --delay 200ms --spread 100ms --by stream --verify", "due after 200 ms over 100 ms\n"},
		"burst":   {"delay -n 200 --delay 200ms --burst --live-rate 1000 --verify", "burst      received within "},
		"alone":   {"delay -n 200 --delay 200ms --burst --alone --live-rate 1000 --verify", "burst      in the stream within "},
		"ratio":   {"ratio -n 2000 --clients 2 --repeat 1", "TIMES BETTER"},
	} {
		t.Run(name, func(t *testing.T) {
			got := runBenchLine(t, append([]string{"bench", "--self", "-q"}, strings.Fields(c.args)...)...)
			require.Equal(t, cli.ExitOK, got.code, got.stderr)
			require.Contains(t, got.stdout, c.want)
		})
	}
}

func TestBenchDelayWritesStableJSON(t *testing.T) {
	file := filepath.Join(t.TempDir(), "delay.json")
	got := runBenchLine(t, "bench", "delay", "-n", "200", "--delay", "200ms", "--spread", "100ms", "--self", "--json", file, "-q", "--verify")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	var object map[string]any
	require.NoError(t, json.Unmarshal(text, &object))
	for name, want := range map[string]any{"scenario": "delay", "messages": 200.0, "acked": 200.0, "early": 0.0,
		"verify": map[string]any{"lost": 0.0, "duplicated": 0.0, "reordered": 0.0, "altered": 0.0}} {
		require.Equal(t, want, object[name], name)
	}
	require.Equal(t, map[string]any{"accepted": 200.0, "ready": 0.0, "leased": 0.0, "retrying": 0.0, "acked": 200.0, "dead": 0.0, "expired": 0.0},
		object["queue"].(map[string]any)["account"])
	require.Positive(t, object["latency_us"].(map[string]any)["p50"])
}

// The broker of --self is restarted, and its directory must still be removed.
func TestBenchPendingRestartsItsBroker(t *testing.T) {
	file := filepath.Join(t.TempDir(), "pending.json")
	got := runBenchLine(t, "bench", "delay", "--pending", "-n", "200", "--self", "--json", file, "-q", "--verify", "--rest", "1ms")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stdout, "restart    ready ")
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	var report bench.Report
	require.NoError(t, json.Unmarshal(text, &report))
	require.Equal(t, uint64(200), report.Delay.WaitingAtTheEnd)
	require.Positive(t, report.Pending.AfterKill)
	require.Positive(t, report.Pending.AfterStop)
}

// If the broker dies mid-run, the report lists the acknowledged messages so that they can be verified later.
func TestBenchOfADyingBrokerReportsWhatWasAcked(t *testing.T) {
	t.Parallel()
	broker := startTestBroker(t)
	file := filepath.Join(t.TempDir(), "cut.json")
	killed := make(chan error, 1)
	stderr := &watchedBuffer{onWrite: func(all string) bool {
		// The first progress line that shows messages.
		return strings.Contains(all, `"done":`) && !strings.HasSuffix(all[:strings.LastIndex(all, `"total"`)], `"done":0,`)
	}, then: func() { killed <- broker.Kill() }}
	var stdout bytes.Buffer
	code := cli.Run(context.Background(), commands, []string{"bench", "produce", "-n", "1G", "--addr", broker.Addr(), "--topic", "t", "--json", file, "--progress", "json"},
		cli.World{Env: os.Environ(), Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: stderr, Now: time.Now})
	require.NoError(t, <-killed)
	require.Equal(t, cli.ExitRuntime, code)
	require.Contains(t, stdout.String(), "cut short")
	text, err := os.ReadFile(file)
	require.NoError(t, err)
	var report bench.Report
	require.NoError(t, json.Unmarshal(text, &report))
	require.Positive(t, report.Acked)
	require.Less(t, report.Acked, report.Messages)
	require.NotEmpty(t, report.Error)
	spans, _, _, err := bench.ReadSpans(file)
	require.NoError(t, err)
	require.NotEmpty(t, spans)
}

// startTestBroker runs a broker in its own process.
func startTestBroker(t *testing.T) *bench.BrokerProcess {
	t.Helper()
	system.Test(t)
	b, err := bench.StartBroker(t.Context(), t.TempDir(), func(dataDir, portFile string) []string {
		return []string{system.Binary(t), "server", "--data-dir", dataDir, "--listen", "127.0.0.1:0", "--port-file", portFile}
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, b.Stop()) })
	return b
}

// watchedBuffer calls then the first time that onWrite accepts the output so far.
type watchedBuffer struct {
	all     strings.Builder
	onWrite func(all string) bool
	then    func()
}

func (w *watchedBuffer) Write(b []byte) (int, error) {
	n, err := w.all.Write(b)
	if w.then != nil && w.onWrite(w.all.String()) {
		w.then()
		w.then = nil
	}
	return n, err
}

func TestBenchStopsOnSignal(t *testing.T) {
	t.Parallel()
	broker := startTestBroker(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	stderr := &watchedBuffer{onWrite: func(all string) bool { return strings.Contains(all, `"label":"produce"`) }, then: cancel}
	var stdout bytes.Buffer
	code := cli.Run(ctx, commands, []string{"bench", "produce", "-n", "1G", "--addr", broker.Addr(), "--progress", "json", "-o", "json"},
		cli.World{Env: os.Environ(), Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: stderr, Now: time.Now})
	require.Equal(t, cli.ExitRuntime, code)
	var report bench.Report
	require.NoError(t, json.Unmarshal(stdout.Bytes(), &report))
	require.Contains(t, report.Error, "canceled")
	require.NotContains(t, strings.Join(report.Harness, "\n"), "not visible")
	left := runLine(commands, nil, "topics", "ls", "--addr", broker.Addr())
	require.NotContains(t, left.stdout, "bench-", "its topic is deleted")
	require.NoError(t, syscall.Kill(broker.PID(), 0), "the broker is none of its business")
}

// A topic that cannot be deleted is named, with the command that does it.
func TestBenchOfADyingBrokerNamesTheTopicItLeaves(t *testing.T) {
	t.Parallel()
	broker := startTestBroker(t)
	killed := make(chan error, 1)
	stderr := &watchedBuffer{onWrite: func(all string) bool { return strings.Contains(all, `"label":"produce"`) }, then: func() { killed <- broker.Kill() }}
	code := cli.Run(t.Context(), commands, []string{"bench", "produce", "-n", "1G", "--addr", broker.Addr(), "--progress", "json"},
		cli.World{Env: os.Environ(), Stdin: strings.NewReader(""), Stdout: io.Discard, Stderr: stderr, Now: time.Now})
	require.NoError(t, <-killed)
	require.Equal(t, cli.ExitRuntime, code)
	require.Regexp(t, `to delete it: millrace topics rm bench-produce-[0-9a-f]{12} --yes --addr `+broker.Addr()+"\n", stderr.all.String())
}

func TestBenchRejectsInvalidOptions(t *testing.T) {
	for args, want := range map[string]string{
		"produce --size 3":                "values of 3 bytes, want 16",
		"produce --clients 0":             "0 clients",
		"produce --repeat 0":              "--repeat 0",
		"produce --durable everywhere":    "not one of durable, written, none, quorum",
		"latency --partitions 2":          "one client to one partition",
		"consume --expect /dev/null":      "malformed receipt",
		"queue -n 0":                      "-n 0: nothing to measure",
		"queue --workers 0":               "0 workers, want 1",
		"queue --prefetch 0":              "prefetch of 0 messages, want 1 to 100000",
		"queue --durable none":            "level none",
		"queue --ack all":                 "not one of batch, one",
		"delay -n 0":                      "-n 0: nothing to measure",
		"delay --delay 90000h":            "delay of 90000h0m0s, want 0 to 87600h0m0s",
		"delay --burst --spread 1s":       "--burst cannot be combined with --spread",
		"delay --burst --pending --self":  "choose one",
		"delay --alone":                   "--alone requires --burst",
		"delay --pending":                 "it requires --self",
		"produce --size 2MiB --batch 100": "--batch 100: a frame holds at most 1 message of 2097152 bytes; --batch 1 fits",
		"produce --batch 0":               "batches of 0 messages",
		"produce --size 0":                "millrace: bench: argument out of range: values of 0 bytes, want 16 to 16777216 bytes\n",
		"produce --size 20MiB":            "values of 20971520 bytes, want 16 to 16777216 bytes\n",
		"produce -n 0":                    "-n 0: nothing to measure",
		"consume -n 0":                    "-n 0: nothing to measure",
		"e2e -n 0":                        "-n 0: nothing to measure",
		"latency --messages 0":            "-n 0: nothing to measure",
		"ratio -n 0":                      "-n 0: nothing to measure",
		"produce --json /dev/null/x":      "--json: open /dev/null/x",
		"produce --receipts /dev/null/x":  "--receipts: open /dev/null/x",
		"ratio --json /dev/null/x":        "--json: open /dev/null/x",
		"ceiling --json /dev/null/x":      "--json: open /dev/null/x",
	} {
		got := runLine(commands, nil, append([]string{"bench"}, strings.Fields(args)...)...)
		require.Contains(t, got.stderr, want, args)
		require.NotEqual(t, cli.ExitOK, got.code)
	}
	got := runLine(commands, nil, "bench", "produce", "--addr", "127.0.0.1:1")
	require.Equal(t, cli.ExitUnreachable, got.code, got.stderr)
}

func TestBenchConsumeOfUnknownTopicPrintsOnlyAnError(t *testing.T) {
	t.Parallel()
	got := runLine(commands, nil, "bench", "consume", "--topic", "nope", "--addr", startTestBroker(t).Addr())
	require.Equal(t, cli.ExitNotFound, got.code)
	require.Empty(t, got.stdout)
	require.Equal(t, 1, strings.Count(got.stderr, "\n"), got.stderr)
}

func TestBenchHidesInternalCommands(t *testing.T) {
	for _, line := range [][]string{{"bench"}, {"bench", "foo"}, {"help", "bench"}, {"foo"}} {
		got := runLine(commands, nil, line...)
		require.NotContains(t, got.stdout+got.stderr, "per-frame-broker", line)
		require.NotContains(t, got.stdout+got.stderr, "consumer-process", line)
	}
}

func TestBenchCeilingPrintsTheLimitsOfThisMachine(t *testing.T) {
	system.Test(t)
	file := filepath.Join(t.TempDir(), "ceiling.json")
	got := runLine(commands, nil, "bench", "ceiling", t.TempDir(), "--budget", "1ms", "--json", file, "-o", "json")
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stdout, gauge.CeilingSendfile)
	require.NotEmpty(t, onlyReceipt(t, file).Ceiling)
	got = runLine(commands, nil, "bench", "ceiling", "--addr", "127.0.0.1:1")
	require.Equal(t, cli.ExitUsage, got.code, "no broker has a part in it")
}

// onlyReceipt reads a file of receipts that must have exactly one.
func onlyReceipt(t *testing.T, path string) (r bench.Receipt) {
	text, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, json.Unmarshal(text, &r))
	return r
}
