package main

import (
	"bytes"
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
	"github.com/millrace-mq/millrace/internal/testenv/system"
)

// TestMain lets the test be the baseline servers, as the program is.
func TestMain(m *testing.M) {
	if len(os.Args) > 1 && !strings.HasPrefix(os.Args[1], "-") {
		main()
		return
	}
	os.Exit(m.Run())
}

func requireAll(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, want := range parts {
		if !strings.Contains(text, want) {
			t.Errorf("%q is missing in\n%s", want, text)
		}
	}
}

func oldBlocks(names ...string) (text string) {
	for _, name := range names {
		begin, end := block{name: name}.markers()
		text += begin + "old\n" + end
	}
	return text
}

// Every item runs at a small scale on millrace and the null broker. The test needs the broker and the gateway in bin,
// which make peers-test builds.
func TestEveryItemRuns(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../bin")
	dir := t.TempDir()
	receipt, docs, page := filepath.Join(dir, "r.jsonl"), filepath.Join(dir, "d.md"), filepath.Join(dir, "p.html")
	var out bytes.Buffer
	if err := command([]string{"run", "-out", receipt, "-peers", "millrace,millrace unflushed,null,null flushed," + peer.FlushLoop, "-repeat", "1", "-turns", "1", "-scale", "0.002", "-dir", dir}, &out); err != nil {
		t.Fatal(err, out.String())
	}
	var r report
	if err := r.read(receipt); err != nil {
		t.Fatal(err)
	}
	if len(r.failed) > 0 {
		t.Errorf("%+v", r.failed)
	}
	done := map[Item]bool{}
	for _, g := range r.groups {
		one := g[0]
		done[one.Item] = true
		if one.Lost > 0 || one.Early > 0 || one.Messages == 0 {
			t.Errorf("%+v", one)
		}
	}
	for _, item := range []Item{Async, AsyncRead, Waiting, Busy, Connect, Idle, Requests, Handle, Publish, Read, FanOut, Stream, Latency, Work, Delay, Connections, Growth, GrowthRead} {
		if !done[item] {
			t.Errorf("%s did not run:\n%s", item, &out)
		}
	}
	if err := os.WriteFile(docs, []byte("before\n"+oldBlocks("headline", "scenarios", "idle-workers", "http", "sqs")+"after\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	if err := command([]string{"report", "-docs", docs, "-html", page, receipt}, &out); err != nil {
		t.Fatal(err)
	}
	text, err := os.ReadFile(docs)
	if err != nil {
		t.Fatal(err)
	}
	requireAll(t, string(text), "before\n", "| handlers busy, round trip of 30 ms |", "| the same, forwarded: the sum of three nodes |", "| 120 partitions, authentication on |",
		"| reading 120 partitions |", "| latency at 5,000 msg/s |", ": millrace 0.", "-->\nafter\n")
	requireAll(t, out.String(), "### J. ", "1000 partitions", "| null | A lockstep", "rate, both unflushed |", "D p99, both flushed |", "| H 16 consumers, broker CPU s / GB |", "not judged", "| F lateness, p50, ms |", "| J read, 100 GiB |")
	if strings.Contains(string(text), "target") {
		t.Error("the document for users has targets")
	}
	if strings.Contains(string(text), "old\n") {
		t.Error("the tables before are still there")
	}
	if shown, err := os.ReadFile(page); err != nil || bytes.Count(shown, []byte("<svg")) < 8 || !bytes.Contains(shown, []byte(">10000 groups<")) {
		t.Errorf("%v, charts: %d", err, bytes.Count(shown, []byte("<svg")))
	}
}

// A machine that is twice as slow throughout the first repeat does not change the ratio.
func TestRatiosAreComputedPerRepeat(t *testing.T) {
	runs := func(rates ...float64) (g group) {
		for i, v := range rates {
			g = append(g, Result{Repeat: i%3 + 1, Rate: v})
		}
		return g
	}
	ours, theirs := runs(10, 40, 60), runs(5, 20, 20)
	slices.Reverse(theirs)
	if got := ours.against(theirs, rate); got != 2 {
		t.Fatal(got)
	}
	if got := runs(10, 10, 10, 30).against(runs(10, 10, 10, 10), rate); got != 1 { // two sittings
		t.Fatal(got)
	}
	failed := slices.Delete(runs(1, 1, 1), 1, 2)
	if got := failed.against(runs(2, 200, 2), rate); got != 0.5 {
		t.Fatal(got)
	}
	if got := runs(1).against(nil, rate); got != 0 {
		t.Fatal(got)
	}
}

func TestFailedRepeatIsReportedAndExcluded(t *testing.T) {
	var r report
	one := Result{Item: Publish, Peer: "millrace", Level: peer.Default, Size: 100, Repeat: 1, Error: "not done"}
	r.add(one)
	one.Repeat, one.Rate, one.Error = 2, 500, ""
	r.add(one)
	var out bytes.Buffer
	r.print(&out)
	if text := out.String(); !strings.Contains(text, "not done") || !strings.Contains(text, "| millrace | **500** |") {
		t.Fatal(text)
	}
}

func TestAnUnknownNameIsRefused(t *testing.T) {
	for _, list := range []string{"-items=publish,A", "-peers=null,A", "-growths=groups,A", "-rows=all,A"} {
		if err := command([]string{"run", list}, os.Stdout); err == nil || !strings.Contains(err.Error(), `"A" is not one of`) {
			t.Error(list, err)
		}
	}
}

func TestRunsOfDifferentScalesAreNotMixed(t *testing.T) {
	name := filepath.Join(t.TempDir(), "receipt")
	if err := os.WriteFile(name, []byte(`{"schema":1,"scale":0.1}`+"\n"+`{"schema":1,"scale":1}`), 0o644); err != nil {
		t.Fatal(err)
	}
	if err := new(report).read(name); err == nil || !strings.Contains(err.Error(), "scale 0.1 and 1") {
		t.Fatal(err)
	}
}

func TestRunWithIncompatibleReceiptIsRefused(t *testing.T) {
	name, text := filepath.Join(t.TempDir(), "receipt"), `{"schema":1,"scale":0.001}`+"\n"
	if err := os.WriteFile(name, []byte(text), 0o644); err != nil {
		t.Fatal(err)
	}
	for _, flag := range []string{"-scale=0.002", "-beside=true", "-link=1ms"} {
		err := command([]string{"run", "-out", name, "-peers=null", "-items=stream", "-scale=0.001", flag}, io.Discard)
		if now, _ := os.ReadFile(name); err == nil || !strings.Contains(err.Error(), "not comparable") || string(now) != text {
			t.Errorf("%s: %v: %s", flag, err, now)
		}
	}
}

func TestBusyMachineIsReported(t *testing.T) {
	var r report
	r.add(Result{BrokerCPU: 1, ClientCPU: 1, OtherCPU: 1.5})
	if got := r.disturbances(); got != "" {
		t.Fatal(got)
	}
	r.add(Result{BrokerCPU: 1, ClientCPU: 1, OtherCPU: 2.5})
	if got := r.disturbances(); !strings.HasPrefix(got, "In 1 of 2 measurements") {
		t.Fatal(got)
	}
}

// interrupter sends this process a signal at the first result.
type interrupter struct{ once sync.Once }

func (w *interrupter) Write(b []byte) (n int, err error) {
	w.once.Do(func() { err = syscall.Kill(os.Getpid(), syscall.SIGINT) })
	return len(b), err
}

func TestAnInterruptedRunLeavesOnlyItsReceipt(t *testing.T) {
	t.Chdir(t.TempDir())
	const dir = "."
	err := command([]string{"run", "-out", "receipt", "-peers", "null", "-items", "latency", "-repeat", "100", "-scale", "0.002", "-dir", dir}, new(interrupter))
	if err == nil || !strings.Contains(err.Error(), "interrupt") {
		t.Errorf("ended with %v", err)
	}
	if left, err := os.ReadDir(dir); err != nil || len(left) != 1 {
		t.Errorf("left %v: %v", left, err)
	}
}

func TestDurableLatencyIsComparedWithDefaultNATS(t *testing.T) {
	var r report
	r.add(Result{Item: Latency, Peer: "millrace", Level: peer.Strongest, Size: 100, LatencyUS: &gauge.Latency{P99: 800}})
	r.add(Result{Item: Latency, Peer: "millrace", Level: peer.Default, Size: 100, LatencyUS: &gauge.Latency{P99: 100}})
	r.add(Result{Item: Latency, Peer: "nats", Level: peer.Default, Size: 100, LatencyUS: &gauge.Latency{P99: 400}})
	var out bytes.Buffer
	r.claims(&out)
	if !strings.Contains(out.String(), "| nats | D durable p99, against its default | **0.50** | 1.00 | 1.00 | **missed** |") {
		t.Fatal(&out)
	}
}

// runBeside runs two minimal measurements with a -beside command, and returns what that wrote to $OUT.
func runBeside(t *testing.T, beside string) (string, error) {
	t.Setenv("PEERS_BIN", "../../bin")
	dir := t.TempDir()
	t.Setenv("OUT", filepath.Join(dir, "out"))
	err := command([]string{"run", "-out", filepath.Join(dir, "r"), "-peers", "millrace", "-items", "stream,work", "-repeat", "1", "-scale", "0.1", "-dir", dir, "-beside", beside}, io.Discard)
	text, unread := os.ReadFile(os.Getenv("OUT"))
	return string(text), errors.Join(err, unread)
}

func TestACommandBesideAMeasurementSeesTheBrokerAndIsInterrupted(t *testing.T) {
	text, err := runBeside(t, `echo "$NAME: $(cat /proc/$PID/comm) ${HTTP%:*}" >> $OUT; exec sleep 1000`)
	if want := "stream millrace default 100 B: millrace 127.0.0.1\nwork millrace default 100 B: millrace 127.0.0.1\n"; err != nil || text != want {
		t.Fatalf("%v: %q", err, text)
	}
	if _, err := runBeside(t, "exit 3"); err == nil || !strings.Contains(err.Error(), "exit status 3") {
		t.Fatal(err)
	}
}

// The other tools of the script need programs and rights that not every machine has.
func TestProfilesNameHotFunctions(t *testing.T) {
	system.Tool(t, "curl") // the script fetches profiles with it
	// Go builds pprof on first use, which must not count against the script's one-minute timeout.
	if out, err := exec.Command("go", "tool", "-n", "pprof").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	text, err := runBeside(t, "exec ./profile.sh pprof $OUT")
	if err != nil || strings.Count(text, "== ") != 2 || !strings.Contains(text, " broker/server.(*conn).serveNative") {
		t.Fatalf("%v: %s", err, text)
	}
}

func TestOnlyRowsWithoutABaselineAreInThePlan(t *testing.T) {
	for _, row := range selected(allRows) {
		runs, want := 0, 0
		if row.baseline == "" {
			want = 1
		}
		for _, task := range plan {
			for _, m := range peer.All {
				if task.takes(&m) && needed(row.name, &task, m.Name) {
					runs++
				}
			}
		}
		if runs != want {
			t.Errorf("%s takes %d runs", row.name, runs)
		}
	}
}

// addRow adds one turn of a row. The values are rates, or latencies in µs.
func (r *report) addRow(name string, ours, theirs float64, mib int64) {
	row := selected(name)[0]
	for s, v := range map[side]float64{row.ours: ours, row.theirs: theirs} {
		one := Result{Row: name, Item: s.item, Level: s.level, Partitions: s.partitions, Peer: s.peer, Cluster: s.cluster, Rate: v, Peak: mib << 20}
		if s.item == Latency || s.item == Steady {
			one.LatencyUS = &gauge.Latency{P50: v, P99: v}
		}
		r.add(one)
	}
}

func TestTargetsJudgeRatioAndMemory(t *testing.T) {
	var r report
	r.addRow("durable-1", 300, 100, 20)
	r.addRow("durable-12", 310, 100, 20)
	r.addRow("durable-120", 200, 100, 70)
	r.addRow("cluster-120", 170, 100, 200)
	r.addRow("latency", 900, 300, 20)
	r.add(Result{Item: Idle, Level: peer.Strongest, Peer: "millrace", Figure: 4})
	r.add(Result{Item: Busy, Level: peer.Strongest, Peer: "millrace", Figure: 95})
	var out bytes.Buffer
	r.targets(&out)
	requireAll(t, out.String(), "**4.00** | ≤ 3 | **missed**", "**3.00** | ≥ 3.5 | **missed**", "**3.10** | ≥ 3 | reached", "**2.00** | ≥ 1.6 | **missed**",
		"**1.70** | ≥ 1.6 | reached", "**3.00** | ≤ 2 | **missed**", "**95.0** | ≥ 90 | reached")
}

func TestATableSaysWhereThePeerIsFaster(t *testing.T) {
	var r report
	r.addRow("cluster-1", 200, 100, 1)
	r.addRow("cluster-120", 90, 100, 1)
	r.addRow("cluster-steady", 300, 100, 1)
	blocks := r.blocks()
	if len(blocks) != 1 || blocks[0].name != "cluster" {
		t.Fatal(blocks)
	}
	requireAll(t, blocks[0].text, "| **2.00** |", "| **0.90**, slower |", "| **3.00**, slower |")
}

func TestInsertReplacesOneBlockIfTheCommandSucceeds(t *testing.T) {
	docs := filepath.Join(t.TempDir(), "d.md")
	if err := os.WriteFile(docs, []byte(oldBlocks("a", "b")), 0o600); err != nil {
		t.Fatal(err)
	}
	run := func(name, script string) error {
		return command([]string{"insert", docs, name, "sh", "-c", script}, io.Discard)
	}
	if run("a", "echo '| half |'; exit 1") == nil || run("a", "echo skipped") == nil || run("c", "echo '| new |'") == nil {
		t.Error("no error")
	}
	if err := run("b", "echo log; echo '| new |'"); err != nil {
		t.Fatal(err)
	}
	text, _ := os.ReadFile(docs)
	requireAll(t, string(text), oldBlocks("a"), ".\n\n| new |\n\n<!-- b: end")
}

// A commit cannot take less than a round trip between nodes, however fast the machine is.
func TestANodeLinkDelaysEveryCommit(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../bin")
	s := &session{dir: t.TempDir(), scale: 0.1, nodeLink: 20 * time.Millisecond, ctx: t.Context()}
	of := side{item: Light, level: peer.Strongest, partitions: 3, cluster: true}
	r := Result{Size: messageSize}
	err := s.withContender("", of, new(peer.OtherBuild("millrace")), func(c *contender) error { return c.turn(&r) })
	if err != nil || r.Messages != 25 || r.LatencyUS.P50 < 19_000 {
		t.Fatal(err, r.line())
	}
}

// Two batches in lockstep cannot take less than two round trips, however fast the machine is.
func TestALinkDelaysEveryAnswer(t *testing.T) {
	dir := t.TempDir()
	receipt := filepath.Join(dir, "r")
	var r report
	if err := errors.Join(command([]string{"run", "-out", receipt, "-peers", "null", "-items", "connections", "-repeat", "1", "-scale", "0.02", "-link", "200ms", "-dir", dir}, io.Discard),
		r.read(receipt)); err != nil {
		t.Fatal(err)
	}
	if len(r.groups) != 1 || r.groups[0][0].Messages != 2000 || r.groups[0][0].Seconds < 0.4 {
		t.Fatalf("%+v", r)
	}
}

// TestEveryClusterRowRuns needs bin/millrace too.
func TestEveryClusterRowRuns(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../bin")
	var out bytes.Buffer
	if err := command([]string{"cluster", "-peers", "millrace", "-trials", "1", "-duration", "100ms", "-rest", "0", "-partitions", "10", "-dir", t.TempDir()}, &out); err != nil {
		t.Fatal(err, out.String())
	}
	if text := out.String(); strings.Count(text, "| millrace |") != 4 || strings.Contains(text, "not installed") {
		t.Error(text)
	}
}

func TestTheSidesOfARowAlternate(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../bin")
	dir := t.TempDir()
	var out bytes.Buffer
	if err := command([]string{"run", "-out", filepath.Join(dir, "r"), "-rows", "work-written", "-peers", "millrace", "-against", "millrace", "-turns", "2", "-scale", "0.002", "-dir", dir}, &out); err != nil {
		t.Fatal(err, &out)
	}
	if !regexp.MustCompile(`^1 +handle +millrace.*\n1 +handle +other.*\n2 +handle +other.*\n2 +handle +millrace.*\nwork-written against millrace: ratio`).Match(out.Bytes()) {
		t.Fatal(&out)
	}
}

func TestEveryScaleTableRuns(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../bin")
	for name := range peer.ScaleTables {
		var out bytes.Buffer
		if err := command([]string{"scale", "-scale", "0.002", "-dir", t.TempDir(), name}, &out); err != nil {
			t.Error(name, err)
		}
		header, rows, _ := strings.Cut(out.String(), "\n")
		for row := range strings.Lines(rows) {
			if strings.Count(row, "|") != strings.Count(header, "|") || strings.Contains(row, "%!") {
				t.Error(&out)
			}
		}
	}
}
