package main

import (
	"encoding/xml"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
)

func requireAll(t *testing.T, text string, parts ...string) {
	t.Helper()
	for _, part := range parts {
		if !strings.Contains(text, part) {
			t.Errorf("%q is missing from:\n%s", part, text)
		}
	}
}

func turnsOf(rates ...float64) (turns []Turn) {
	for _, rate := range rates {
		turns = append(turns, Turn{Load: Speed{Rate: rate, CPU: 1000 / rate}, BrokerPeak: 120 << 20})
	}
	return turns
}

// measured returns a row with those of its sides that have turns.
func measured(t *testing.T, name string, turns map[string][]Turn) report {
	dir, table := t.TempDir(), smallTables(t, name)[0]
	if err := saveResult(table.file(dir), Result{Row: name, StealLimit: stealLimit, Turns: turns}); err != nil {
		t.Fatal(err)
	}
	rows, err := readReport(dir, table)
	if err != nil {
		t.Fatal(err)
	}
	return rows
}

// measuredEcho has a Go client whose median rate is Kafka's, although it is faster in most rounds.
func measuredEcho(t *testing.T) report {
	return measured(t, "echo", map[string][]Turn{"kafka": turnsOf(100, 200, 400), "go": turnsOf(200, 400, 100), "one-process": turnsOf(50, 100, 200)})
}

func TestRatiosAreTakenWithinARound(t *testing.T) {
	r := measuredEcho(t)
	requireAll(t, r.table(), "| round trips | 200 | **2.00** (0.25–2.00) | **0.50** (0.50–0.50), slower | 5.00, 5.00, 10.0 |",
		"Kafka 120 MiB, the broker 120 MiB, the broker with its gateway 120 MiB.")
	requireAll(t, r.targets(), "| echo: one-process to kafka, rate | 0.50 | ≥ 0.7 | **missed** |", "| 120 | ≤ 100 | **missed** |")
}

func TestATableNamesAColdKafkaAndABusyHost(t *testing.T) {
	r := measuredEcho(t)
	turns := r[0].result.Turns
	turns["go"][0].Stolen = stealLimit
	requireAll(t, r.table(), "In echo, "+errDisturbed.Error())
	turns["kafka"][1].Compiling = idleCompiler
	requireAll(t, r.table(), "In echo, "+errCold.Error())
	requireAll(t, r.targets(), "(flawed)")
}

func TestKafkaWithFsyncIsShownOnceItIsMeasured(t *testing.T) {
	turns := map[string][]Turn{"kafka": turnsOf(100), "go": turnsOf(200), "one-process": turnsOf(50)}
	r := measured(t, "singles", turns)
	if text := r.table() + r.summary(); strings.Contains(text, kafkaFsync.title) {
		t.Error(text)
	}
	turns["kafka-fsync"] = turnsOf(25)
	r = measured(t, "singles", turns)
	requireAll(t, r.table(), "| the same, Kafka with fsync | 25.0 | **8.00** | **2.00** | 40.0, 5.00, 20.0 |")
	requireAll(t, r.summary(), "| 100 msg/s | 0.25× | **2.00**× | **0.50**×, slower |")
}

// The Go client's median is above Kafka's, but it loses most rounds.
func TestTheReadmeAndTheManualHaveOneVerdict(t *testing.T) {
	r := measured(t, "singles", map[string][]Turn{"kafka": turnsOf(100, 200, 400), "go": turnsOf(90, 300, 360)})
	requireAll(t, r.table(), "| 200 | **0.90** (0.90–1.50), slower |")
	requireAll(t, r.summary(), "| 200 msg/s | **0.90**×, slower |")
}

func TestTheReadmeKeepsTheWorstLossOfAnyRow(t *testing.T) {
	won := measured(t, "singles", map[string][]Turn{"kafka": turnsOf(100), "go": turnsOf(200)})
	lost := measured(t, "singles", map[string][]Turn{"kafka": turnsOf(100), "go": turnsOf(10)})
	requireAll(t, append(won, measuredEcho(t)...).summary(), "| the worst result of these columns: round trips | 200 msg/s | **2.00**× | **0.50**×, slower |")
	for _, r := range []report{won, append(lost, measuredEcho(t)...)} {
		if text := r.summary(); strings.Contains(text, "worst") {
			t.Errorf("a line was added, although no other row is worse:\n%s", text)
		}
	}
}

func measuredLatencies() (r report) {
	p99 := func(ms time.Duration) []Turn { return []Turn{{Latency: Latency{P99: ms * time.Millisecond}}} }
	for _, row := range latencyRows() {
		r = append(r, measuredRow{row, Result{Turns: map[string][]Turn{"kafka": p99(40), "go": p99(10), "one-process": p99(80)}}})
	}
	return r
}

func TestAHigherLatencyIsALoss(t *testing.T) {
	r := measuredLatencies()
	requireAll(t, r.latencies(), "| **0.25** |", "| **2.00**, slower |")
	requireAll(t, r.targets(), "| 0.25 | ≤ 0.5 | reached |", "| 2.00 | ≤ 1 | **missed** |")
	requireAll(t, r.summary(), "p99 latency (lower is better) at 30,000 × 1 KiB a second | 40.0 ms | **0.25**× | **2.00**×, slower |")
}

func TestTheReadmeOpensWithTheMillion(t *testing.T) {
	r := report{{million(), Result{Machine: gauge.Machine{Cores: 2}, Turns: map[string][]Turn{"go": turnsOf(1e6, 2e6, 4e6)}}}}
	requireAll(t, r.opening(), "in 0.50 s", "2 cores", "120 MiB")
}

func TestTheChartHasAPointForEachSteadyLoad(t *testing.T) {
	svg := measuredLatencies().latencyChart()
	if err := xml.Unmarshal([]byte(svg), new(struct{})); err != nil {
		t.Fatal(err)
	}
	requireAll(t, svg, ">10 ms<", ">100 ms<", `points="260.0,108.4 440.0,108.4 680.0,108.4"`)
}

// publishableResults saves a result for every published row, and returns their directory.
func publishableResults(t *testing.T) string {
	dir := t.TempDir()
	for _, table := range smallTables(t, "") {
		for _, row := range table.savedRows() {
			result := Result{Row: row.name, Versions: []string{"millrace 1"}, TurnTime: table.turnTime, StealLimit: stealLimit,
				Turns: map[string][]Turn{"kafka": make([]Turn, table.turns)}}
			if err := saveResult(table.file(dir), result); err != nil {
				t.Fatal(err)
			}
		}
	}
	return dir
}

func TestOnlyResultsOfOneBuildAndMethodWithoutAFlawArePublished(t *testing.T) {
	if _, err := readPublished(publishableResults(t)); err != nil {
		t.Fatal(err)
	}
	for want, spoil := range map[string]func(*Result){
		"it is from millrace 2, but singles is from millrace 1": func(r *Result) { r.Versions[0] = "millrace 2" },
		"it is from the machine":                                func(r *Result) { r.Machine.Cores = 8 },
		"it has 5 turns of 1s instead of 5 of 3s":               func(r *Result) { r.TurnTime = time.Second },
		"it has 3 turns of 3s":                                  func(r *Result) { r.Turns["kafka"] = make([]Turn, 3) },
		errCold.Error():                                         func(r *Result) { r.Turns["kafka"][4].Compiling = idleCompiler },
		errDisturbed.Error():                                    func(r *Result) { r.Turns["kafka"][2].Stolen = stealLimit },
	} {
		dir := publishableResults(t)
		file := table{name: "beyond-memory"}.file(dir)
		results, err := readResults(file)
		if err != nil {
			t.Fatal(err)
		}
		spoil(&results[0])
		if err := saveResult(file, results[0]); err != nil {
			t.Fatal(err)
		}
		requireAll(t, fmt.Sprint(writePages(t.TempDir(), dir)), "backlog: "+want)
	}
	requireAll(t, fmt.Sprint(writePages(t.TempDir(), t.TempDir())), "has no results")
}

func TestPublishedTablesHaveOneMethod(t *testing.T) {
	for _, table := range smallTables(t, "") {
		for _, row := range table.savedRows() {
			usual := table.turns == publishedTurns && table.turnTime == publishedTurnTime && row.turnTime == 0
			if !usual && row.load.fault == nil {
				t.Errorf("%s has other turns than the page states", row.name)
			}
		}
	}
}

func TestThePagesShowTheSavedResults(t *testing.T) {
	root, pages := t.TempDir(), map[string]string{}
	for _, page := range []string{readmePage, benchmarksPage, chartFile} {
		text, err := readFile(filepath.Join("../..", page))
		if err != nil {
			t.Fatal(err)
		}
		pages[page] = string(text)
		if err := replaceFile(filepath.Join(root, page), text); err != nil {
			t.Fatal(err)
		}
	}
	if err := writePages(root, "../receipts"); err != nil {
		t.Fatal(err)
	}
	requireAll(t, pages[readmePage], "| Kafka without fsync |", "with NATS")
	for page, checkedIn := range pages {
		if text, err := os.ReadFile(filepath.Join(root, page)); err != nil || string(text) != checkedIn {
			t.Errorf("%s differs from bench/receipts: run make bench-docs (%v)", page, err)
		}
	}
}

func TestNamesAreUniqueAndEachTableHasOneBaseline(t *testing.T) {
	var names []string
	for _, table := range allTables() {
		names = append(append(names, table.name), table.rowNames()...)
		for _, r := range table.rows {
			if r.sides[0].title != table.rows[0].sides[0].title {
				t.Errorf("%s has another baseline than its table", r.name)
			}
		}
	}
	slices.Sort(names)
	if len(slices.Compact(slices.Clone(names))) != len(names) {
		t.Errorf("a name is used twice: %v", names)
	}
}

func TestBadArgumentsAreRefusedBeforeAnythingStarts(t *testing.T) {
	for args, want := range map[string]string{
		"":                      "usage",
		"walk":                  "usage",
		"run lz4":               "select rows with -rows",
		"run -rows lz5":         `unknown table or row "lz5"`,
		"run -warm-up -1s":      "must be positive",
		"run -scale 0":          "must be positive",
		"run -against /missing": "-against",
	} {
		if err := command(t.Context(), strings.Fields(args), io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%q: %v", args, err)
		}
	}
}
