package kafkabench

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

// The gateway stands in for Apache Kafka, so that no JVM runs. make peers-test builds the programs.
func TestRunMergesResultsAndContinuesAfterAFailure(t *testing.T) {
	t.Setenv("PEERS_BIN", "../../../../bin")
	r := &run{Options: Options{File: filepath.Join(t.TempDir(), "results"), Dir: t.TempDir(), Turns: 2, TurnTime: time.Millisecond,
		Prepare: func(int64) error { return nil }, Log: t.Output()}}
	for _, name := range []string{"cluster-lz4", "lz4", "echo", "singles"} {
		row := Rows()[position(name)]
		row.clients, row.partitions = min(row.clients, 2), 2
		r.Rows = append(r.Rows, row)
		if err := save(r.File, Result{Row: name}); err != nil {
			t.Fatal(err)
		}
	}
	noCluster, starts := errors.New("no cluster"), 0
	r.startKafka = func(ctx context.Context, nodes int) (*server, error) {
		if nodes > 1 {
			return nil, noCluster
		}
		starts++
		return r.startMillrace(ctx, Row{Nodes: 1}, true, "")
	}
	if err := r.measureAll(t.Context()); !errors.Is(err, noCluster) || starts != 1 {
		t.Fatal(err, starts)
	}
	results, err := Read(r.File)
	if err != nil {
		t.Fatal(err)
	}
	var sides []int
	for _, result := range results {
		sides = append(sides, len(result.Turns))
		for side, turns := range result.Turns {
			if len(turns) != 2 || turns[1].Load.Rate <= 0 || turns[1].BrokerPeak <= 0 {
				t.Errorf("%s on %s: %+v", result.Row, side, turns)
			}
		}
	}
	if !slices.Equal(sides, []int{5, 4, 4, 0}) {
		t.Fatalf("sides by row: %v", sides)
	}
	if lz4 := results[2].Turns[Go][0]; lz4.Read.Rate <= 0 || lz4.Stored <= 0 || lz4.Stored >= 1024 {
		t.Errorf("not compressed, or not read: %+v", lz4)
	}
	if left, err := os.ReadDir(r.Dir); err != nil || len(left) != 1 {
		t.Errorf("more than the certificate is left: %v, %v", left, err)
	}
}

func TestSteadyNeedsLevelCostAndAnIdleCompiler(t *testing.T) {
	for _, test := range []struct {
		cpu       []float64
		compiling float64
		steady    bool
	}{
		{[]float64{10, 10, 10, 10, 10}, 0, false},
		{[]float64{12, 11, 10, 10, 10, 10}, 0, false},
		{[]float64{10, 10, 10, 10, 10, 10}, 0.3, false},
		{[]float64{90, 10, 10, 10, 10, 10, 9.8}, 0.05, true},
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

func TestCompilingInTheMeasuredTurnsIsNotSteady(t *testing.T) {
	for compiling, want := range map[float64]bool{0.05: true, 0.3: false} {
		w := WarmUp{Steady: true}
		w.confirm([]Turn{{}, {Compiling: compiling}, {Compiling: 0.4}})
		if w.Steady != want {
			t.Errorf("%v: steady is %t", compiling, w.Steady)
		}
	}
}

func TestWarmUpIncludesFsyncAndLeavesTimeToMeasure(t *testing.T) {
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
		err := w.extend(t.Context(), side("k"), side("F"), time.Now().Add(85*time.Second), 12)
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
func (miscounting) remove(context.Context, string) error         { return nil }

func TestALostOrDuplicatedMessageFailsTheRow(t *testing.T) {
	r := &run{Options: Options{Log: t.Output()}}
	for _, load := range []kind{streaming, waiting} {
		for _, extra := range []int{-1, 0, 1} {
			p := &producer{send: func(context.Context, []byte, []byte) {}, wait: func(context.Context) error { return nil }, close: func() {}}
			c := &contender{Row: Row{kind: load, clients: 1, batch: 2}, server: &server{}, driver: miscounting{p: p, extra: extra},
				values: [][]byte{nil}, prepare: func(int64) error { return nil }, topic: "t", producers: []*producer{p}}
			if _, err := r.alternate(t.Context(), []*contender{c}, 1); (err == nil) != (extra == 0) {
				t.Errorf("kind %d, %+d messages: %v", load, extra, err)
			}
		}
	}
}

func TestToolRateNeedsEveryRecord(t *testing.T) {
	const output = "start.time, end.time, data.consumed.in.MB, MB.sec, data.consumed.in.nMsg, nMsg.sec, rebalance.time.ms, fetch.time.ms, fetch.MB.sec, fetch.nMsg.sec\n" +
		"2026-01-01 00:00:00:000, 2026-01-01 00:00:02:000, 1.0, 0.5, 1000, 500.0, 1500, 500, 2.0, 2000.0\n"
	if rate, err := toolRate(output, consumerSummary, 1000); err != nil || rate != 2000 {
		t.Error(rate, err)
	}
	if _, err := toolRate(output, consumerSummary, 1001); err == nil {
		t.Error("a missing record was accepted")
	}
}

func TestUnreadableResultsAreNotOverwritten(t *testing.T) {
	for _, text := range []string{"{", `{"row":"other"}`} {
		file := filepath.Join(t.TempDir(), "results")
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
		if save(file, Result{Row: "lz4"}) == nil {
			t.Errorf("%s was replaced", text)
		}
	}
}
