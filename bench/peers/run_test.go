package main

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// testRun takes two short turns. make peers-test builds the programs that it starts.
func testRun(t *testing.T) *run {
	t.Setenv("PEERS_BIN", "../../bin")
	r, err := newRun(options{results: t.TempDir(), dir: t.TempDir(), turns: 2, scale: 0.001}, t.Output())
	if err != nil {
		t.Fatal(err)
	}
	r.prepare = func(int64) error { return nil }
	return r
}

// smallTables returns the rows in a list with few clients.
func smallTables(t *testing.T, list string) []table {
	tables, err := selectTables(list)
	if err != nil {
		t.Fatal(err)
	}
	for _, table := range tables {
		for i := range table.rows {
			r := &table.rows[i]
			r.clients, r.partitions = min(r.clients, 2), min(r.partitions, 2)
		}
	}
	return tables
}

// The gateway stands in for Apache Kafka, so that no JVM runs.
func TestRunSharesKafkaAndContinuesAfterAFailure(t *testing.T) {
	r := testRun(t)
	tables := smallTables(t, "singles,echo,lz4,transactions-1000,production-singles,one-stream-1k,web-singles,web-workers")
	if err := saveResult(tables[1].file(r.results), Result{Row: "production-singles"}); err != nil {
		t.Fatal(err)
	}
	noCluster, starts := errors.New("no cluster"), 0
	r.startKafka = func(ctx context.Context, w workload) (*server, error) {
		if w.nodes > 1 {
			return nil, noCluster
		}
		starts++
		return r.startMillrace(ctx, workload{nodes: 1}, true, "")
	}
	if err := r.measureAll(t.Context(), tables); !errors.Is(err, noCluster) || starts != 1 {
		t.Fatal(err, starts)
	}
	var rows report
	for _, table := range tables {
		saved, err := readReport(r.results, table)
		if err != nil {
			t.Fatal(err)
		}
		rows = append(rows, saved...)
	}
	var sides []int
	for _, m := range rows {
		sides = append(sides, len(m.result.Turns))
		for side := range m.result.Turns {
			if len(m.values(loadRate, side)) != 2 || len(m.values(brokerMiB, side)) != 2 {
				t.Errorf("%s on %s: %+v", m.name, side, m.result.Turns[side])
			}
		}
	}
	if !slices.Equal(sides, []int{5, 4, 4, 3, 0, 2, 3, 3}) {
		t.Fatalf("sides by row: %v", sides)
	}
	if len(rows[0].values(readRate, oneProcess.name)) != 2 {
		t.Errorf("single messages were not read back: %+v", rows[0].result.Turns)
	}
	if lz4 := rows[2].result.Turns[goClient.name][0]; lz4.Read.Rate <= 0 || lz4.Stored <= 0 || lz4.Stored >= 1024 {
		t.Errorf("not compressed, or not read: %+v", lz4)
	}
	if left, err := os.ReadDir(r.dir); err != nil || len(left) != 1 {
		t.Errorf("more than the certificate is left: %v, %v", left, err)
	}
}

// This build stands in for Kafka.
func TestPacedSecureAndCommandRowsRun(t *testing.T) {
	r := testRun(t)
	r.turns = 1
	r.startKafka = func(ctx context.Context, w workload) (*server, error) { return r.startOneProcess(ctx, w, "") }
	tables := smallTables(t, "steady-30k,production-stream-1k,commands,fair")
	if err := r.measureAll(t.Context(), tables); err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	if err := printReport(&text, r.results, tables); err != nil {
		t.Fatal(err)
	}
	requireAll(t, text.String(), "ratio of p99", "the same, Kafka with fsync", "reading 1 KiB with TLS", "25 keys")
	if strings.Contains(text.String(), "–") {
		t.Errorf("a figure is missing:\n%s", &text)
	}
}

// This build stands in for Kafka. The load fails unless both of its readers get every message.
func TestTheBacklogRowRuns(t *testing.T) {
	r := testRun(t)
	r.turns = 1
	r.startKafka = func(ctx context.Context, w workload) (*server, error) { return r.startOneProcess(ctx, w, "") }
	tables := smallTables(t, "backlog")
	tables[0].rows[0].memory = 0 // locking needs root
	tables[0].rows[0].messages = 100_000
	if err := r.measureAll(t.Context(), tables); err != nil {
		t.Fatal(err)
	}
	saved, err := readReport(r.results, smallTables(t, "backlog")[0])
	if err != nil {
		t.Fatal(err)
	}
	text := saved.table()
	requireAll(t, text, "the same, Kafka with fsync", "from the disk", "beside that reader")
	if strings.Contains(text, "| – |") {
		t.Errorf("a figure is missing:\n%s", text)
	}
}

// These rows need neither Kafka nor NATS if only their other sides run.
func TestJobFanOutAndCommandRowsRun(t *testing.T) {
	r := testRun(t)
	r.turns = 1
	tables := smallTables(t, "million,readers-10,web-workers-12")
	for _, table := range tables {
		row := &table.rows[0]
		row.messages, row.batch, row.readers = min(row.messages, 1000), min(row.batch, 100), min(row.readers, 3)
		if row.readers > 0 {
			row.sides = []side{goClient}
		}
	}
	if err := r.measureAll(t.Context(), tables); err != nil {
		t.Fatal(err)
	}
	var text strings.Builder
	if err := printReport(&text, r.results, tables); err != nil {
		t.Fatal(err)
	}
	requireAll(t, text.String(), "a million messages", "fan-out to 10 readers", "four workers")
	if strings.Contains(text.String(), "–") {
		t.Errorf("a figure is missing:\n%s", &text)
	}
}

func TestDistantClientsConnectThroughTheProxy(t *testing.T) {
	r := testRun(t)
	for _, s := range []side{goClient, gateway} {
		c := &contender{workload: distanceRows()[0].workload, side: s, link: &delayedLink{roundTrip: time.Millisecond}}
		if err := s.open(r, t.Context(), c); err != nil {
			t.Fatal(err)
		}
		open := c.driver.create(t.Context(), "open")
		c.link.Close()
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		closed := c.driver.create(ctx, "closed")
		cancel()
		if err := errors.Join(open, c.server.stop()); err != nil || closed == nil {
			t.Errorf("%s: with the proxy: %v; without it: %v", s.name, err, closed)
		}
	}
}

func TestABurstCountsDeliveriesAndWaitsForTheSlowestReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		fast := &arrivals{complete: make(chan struct{}, 1)}
		slow := &arrivals{complete: make(chan struct{}, 1)}
		p := idleProducer()
		p.send = func(_ context.Context, _, value []byte) {
			fast.see(value)
			time.AfterFunc(time.Second, func() { slow.see(value) })
		}
		c := &contender{workload: workload{batch: 10}, window: 3 * time.Second, server: &server{},
			values: [][]byte{make([]byte, 8)}, producers: []*producer{p}, audience: audience{fast, slow}}
		if turn, err := c.burst(t.Context()); err != nil || turn.Load.Rate != 20 || p.sent != 30 {
			t.Error(turn.Load, p.sent, err)
		}
	})
}

func TestANewKafkaGetsALongerWarmUp(t *testing.T) {
	r := &run{options: options{scale: 1}, kafka: &server{brokers: make([]int, 3)}, kafkaIsNew: true}
	first := r.warmUpLimit()
	r.kafkaIsNew = false
	later := r.warmUpLimit()
	r.warmUp = time.Hour
	if first != 150*time.Second || later != 75*time.Second || r.warmUpLimit() != time.Hour {
		t.Error(first, later, r.warmUpLimit())
	}
}

func TestAStalledProducerDelaysEveryMessageThatWasDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &arrivals{epoch: time.Now(), complete: make(chan struct{}, 1)}
		p := &producer{wait: func(context.Context) error { return nil }}
		p.send = func(_ context.Context, _, value []byte) {
			if p.sent == 500 {
				time.Sleep(100 * time.Millisecond)
			}
			a.see(value)
		}
		c := &contender{workload: workload{rate: 1000}, window: time.Second, server: &server{},
			values: [][]byte{make([]byte, 8)}, producers: []*producer{p}, audience: audience{a}}
		turn, err := c.pace(t.Context())
		want := Latency{P99: 90 * time.Millisecond, P999: 99 * time.Millisecond, Max: 100 * time.Millisecond}
		if err != nil || turn.Latency != want {
			t.Error(turn.Latency, err)
		}
	})
}

func TestAProducerThatStallsBesideAReaderStillSendsWhatWasDue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		a := &arrivals{epoch: time.Now(), complete: make(chan struct{}, 1)}
		p := idleProducer()
		p.send = func(_ context.Context, _, value []byte) {
			if p.sent == 1 {
				time.Sleep(2 * time.Second)
			}
			a.see(value)
		}
		c := &contender{workload: workload{rate: 1000}, values: [][]byte{make([]byte, 8)}, producers: []*producer{p}, audience: audience{a}}
		rate, err := c.paceDuring(t.Context(), func() error {
			time.Sleep(time.Second)
			return nil
		})
		if latency := c.audience.latency(); err != nil || rate != 500.5 || latency.P50 != 1500*time.Millisecond {
			t.Error(rate, latency, err)
		}
	})
}

func TestADisturbedTurnIsRepeatedAFixedNumberOfTimes(t *testing.T) {
	for _, test := range []struct {
		scale  float64
		shares []float64
		taken  int
		flaw   error
	}{
		{1, []float64{0.09, 0}, 1, nil},
		{1, []float64{0.4, stealLimit, 0.02, 0}, 3, nil},
		{1, append(slices.Repeat([]float64{0.4}, mostAttempts), 0), mostAttempts, errDisturbed},
		{0.5, []float64{0.4, 0}, 1, nil},
	} {
		r := &run{options: options{scale: test.scale}, log: t.Output()}
		taken := 0
		turn, err := r.undisturbed(func(context.Context) (Turn, error) {
			taken++
			return Turn{Stolen: test.shares[taken-1]}, nil
		})(t.Context())
		result := r.newResult("row")
		result.Turns = map[string][]Turn{"go": {turn}}
		flaw := result.flaw()
		if err != nil || taken != test.taken || !errors.Is(flaw, test.flaw) {
			t.Errorf("%+v: %d attempts, flaw %v, error %v", test, taken, flaw, err)
		}
	}
}

func TestStealIsTheEighthColumnAndGuestsCountOnce(t *testing.T) {
	ticks, err := parseCPUTicks("cpu  1 2 4 8 16 32 64 128 256 512\ncpu0 1 2\n")
	if err != nil || ticks != (cpuTicks{stolen: 128, all: 255}) {
		t.Error(ticks, err)
	}
	if _, err := parseCPUTicks("cpu  1 2 4 8\ncpu0 1 2 4 8\n"); err == nil {
		t.Error("a line without steal was accepted")
	}
}

func TestATurnWithABusyCompilerIsRepeatedWhileTimeIsLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for spare, want := range map[time.Duration]float64{0: 0.5, time.Second: 0.3, time.Minute: 0.05} {
			shares := []float64{0.5, 0.3, 0.05, 0}
			r := &run{log: t.Output(), spare: spare}
			turn, err := r.steadyTurn(t.Context(), func(context.Context) (Turn, error) {
				time.Sleep(time.Second)
				turn := Turn{Compiling: shares[0]}
				shares = shares[1:]
				return turn, nil
			})
			if err != nil || turn.Compiling != want {
				t.Error(spare, turn.Compiling, err)
			}
		}
	})
}

func TestAPublishedRowFailsIfKafkaStaysCold(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		compiling := &load{connect: connectNothing, turn: func(c *contender, _ context.Context) (Turn, error) {
			time.Sleep(c.window)
			c.compilerTime, c.jvmTime = time.Second, 2*time.Second
			return Turn{}, nil
		}}
		jvm := side{name: "kafka", jvm: true, open: func(r *run, _ context.Context, c *contender) error {
			c.server, c.driver = r.kafka, miscounting{}
			return nil
		}}
		r := &run{options: options{scale: 1}, log: io.Discard, kafka: &server{}, prepare: func(int64) error { return nil }}
		cold := row{sides: []side{jvm}, workload: workload{load: compiling, nodes: 1}}
		if _, err := r.measure(t.Context(), table{}.publish(), cold); !errors.Is(err, errCold) {
			t.Errorf("published: %v", err)
		}
		if result, err := r.measure(t.Context(), table{turns: 1, turnTime: time.Second}, cold); err != nil || !result.anyTurn(Turn.cold) {
			t.Errorf("not published: %+v, %v", result.Turns, err)
		}
	})
}

func TestAgainstStartsTheOtherBuildAndSavesNothing(t *testing.T) {
	r := testRun(t)
	r.against = t.TempDir()
	ours, err := filepath.Abs("../../bin/millrace")
	if err != nil {
		t.Fatal(err)
	}
	starts := filepath.Join(r.against, "starts")
	script := "#!/bin/sh\necho $1 >> '" + starts + "'\nexec '" + ours + "' \"$@\"\n"
	if err := os.WriteFile(filepath.Join(r.against, "millrace"), []byte(script), 0o700); err != nil {
		t.Fatal(err)
	}
	var log strings.Builder
	r.log = &log
	tables := smallTables(t, "fair,web-singles")
	tables[0].rows[0].sides = []side{goClient}
	tables[1].rows[0].sides = []side{httpAPI}
	if err := r.measureAll(t.Context(), tables); err != nil {
		t.Fatal(err)
	}
	if text, err := os.ReadFile(starts); err != nil || strings.Count(string(text), "dev") != 2 {
		t.Errorf("the other build ran as %q: %v", text, err)
	}
	requireAll(t, log.String(), "| fair-workers/go: go to other, rate |", "| web-singles/http: http to other, rate |", "≥ 0.95")
	if saved, err := os.ReadDir(r.results); err != nil || len(saved) > 0 {
		t.Error(saved, err)
	}
}

func TestSteadyNeedsLevelCostAndAnIdleCompiler(t *testing.T) {
	level := slices.Repeat([]float64{10}, 2*steadyTurns)
	for _, test := range []struct {
		cpu       []float64
		compiling float64
		steady    bool
	}{
		{level[1:], 0, false},
		{append([]float64{14, 12}, level[2:]...), 0, false},
		{level, 0.3, false},
		{append([]float64{90}, level...), 0.05, true},
	} {
		var w WarmUp
		for _, cpu := range test.cpu {
			w.add(cpu, test.compiling)
		}
		if w.Steady != test.steady {
			t.Errorf("%+v", w)
		}
	}
}

func TestWarmUpIncludesFsyncAndEndsInTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		order := ""
		side := func(letter string) turnFunc {
			return func(context.Context) (Turn, error) {
				order += letter
				time.Sleep(4 * time.Second)
				return Turn{Compiling: 0.5}, nil
			}
		}
		var w WarmUp
		err := w.extend(t.Context(), side("k"), side("F"), time.Now().Add(39*time.Second))
		if err != nil || w.Steady || order != "FkkkkkkFkk" {
			t.Error(err, w.Steady, order)
		}
	})
}

// miscounting acknowledges every message, and stores extra more than it was sent.
type miscounting struct {
	driver
	p     *producer
	extra int
}

func (m miscounting) count(context.Context, string) (int, error) { return m.p.sent + m.extra, nil }
func (miscounting) create(context.Context, string) error         { return nil }
func (miscounting) remove(context.Context, string) error         { return nil }

func TestALostOrDuplicatedMessageFailsTheRow(t *testing.T) {
	r := &run{log: t.Output()}
	for i, load := range []*load{streaming, waiting} {
		for _, extra := range []int{-1, 0, 1} {
			p := &producer{send: func(context.Context, []byte, []byte) {}, wait: func(context.Context) error { return nil }, close: func() {}}
			c := &contender{workload: workload{load: load, clients: 1, batch: 2}, server: &server{}, driver: miscounting{p: p, extra: extra},
				values: [][]byte{nil}, prepare: func(int64) error { return nil }, topic: "t", producers: []*producer{p}}
			if _, err := r.alternate(t.Context(), "row", []*contender{c}, 1); (err == nil) != (extra == 0) {
				t.Errorf("load %d, %+d messages: %v", i, extra, err)
			}
		}
	}
}

func TestUnreadableResultsAreNotOverwritten(t *testing.T) {
	file := filepath.Join(t.TempDir(), "results")
	if err := os.WriteFile(file, []byte("{"), 0o600); err != nil {
		t.Fatal(err)
	}
	if saveResult(file, Result{Row: "lz4"}) == nil {
		t.Error("the file was replaced")
	}
}

func TestOnlyShortTurnsHaveMemoryFreedBeforeThem(t *testing.T) {
	for window, want := range map[time.Duration]int64{time.Second: 1000, longTurn: 0} {
		var touched []int64
		c := &contender{workload: workload{load: paced}, window: window, lastSize: 1000}
		c.prepare = func(bytes int64) error {
			touched = append(touched, bytes)
			return nil
		}
		if err := c.prepareMachine(); err != nil || len(touched) != 1 || touched[0] != want {
			t.Errorf("a turn of %v: touched %v bytes instead of %d, error %v", window, touched, want, err)
		}
	}
}
