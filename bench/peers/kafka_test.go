package main

import (
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/bench/peers/internal/kafkabench"
)

func TestPublishedTablesAreThoseOfTheReceipts(t *testing.T) {
	const repository = "../.."
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatal(err)
		}
	}
	root := t.TempDir()
	must(os.CopyFS(filepath.Join(root, "bench/receipts"), os.DirFS(repository+"/bench/receipts")))
	before := map[string]string{}
	for _, page := range []string{readmePage, benchmarksPage, costsPage} {
		text, err := os.ReadFile(filepath.Join(repository, page))
		must(err)
		before[page] = string(text)
		stale := strings.ReplaceAll(string(text), "<!-- kafka: end", "stale\n<!-- kafka: end")
		must(os.MkdirAll(filepath.Join(root, filepath.Dir(page)), 0o700))
		must(os.WriteFile(filepath.Join(root, page), []byte(stale), 0o600))
	}
	must(writeDocs(root))
	for page, want := range before {
		text, err := os.ReadFile(filepath.Join(root, page))
		must(err)
		if string(text) != want {
			t.Errorf("%s is out of date: run make bench-docs", page)
		}
	}
}

func TestKafkaTablesSayWhereKafkaWinsAndWhereItWasCold(t *testing.T) {
	row := func(name string, steady bool, native, gateway float64) kafkaRow {
		turns := func(v float64) []kafkabench.Turn {
			speed := kafkabench.Speed{Rate: v, CPU: 1000 / v}
			return []kafkabench.Turn{{Load: speed, Read: speed, Stored: v, BrokerPeak: int64(v) << 20}}
		}
		rows := kafkabench.Rows()
		i := slices.IndexFunc(rows, func(r kafkabench.Row) bool { return r.Name == name })
		return kafkaRow{rows[i], kafkabench.Result{WarmUp: kafkabench.WarmUp{Steady: steady},
			Turns: map[kafkabench.Side][]kafkabench.Turn{kafkabench.Kafka: turns(100), kafkabench.Go: turns(native), kafkabench.Gateway: turns(gateway)}}}
	}
	report := kafkaReport{row("echo", false, 200, 20), row("stream-100", true, 200, 50), row("lz4", true, 125, 80)}
	requireAll(t, report.summary(), "| round trips† | 100 | – | **2.00** | **0.20**, slower |\n", "\n† Kafka was not", "the broker 200 MiB")
	if strings.Contains(report.summary(), "100 B") {
		t.Error("the README has a row that is neither a main one nor the worst")
	}
	requireAll(t, report.tables(), "| reading 1 KiB, LZ4 | 100 | – | **1.25** | **0.80**, slower | 10.0, 8.00, 12.5 |\n", "Kafka 100, Go client 125, gateway 80.0")
	requireAll(t, kafkaReport{row("lz4", false, 125, 80)}.targets(), "go to kafka (not steady) | 1.25")
	requireAll(t, report.targets(), "1.25 | ≥ 1.1 | reached", "1.25 | ≥ 1.5 | **missed**", "0.80 | ≤ 1.2 | reached", "200 | ≤ 100 | **missed**", "≤ 1.25 | not measured")
}

func TestPairTableDividesOursByTheOther(t *testing.T) {
	turn := func(rate float64) kafkabench.Turn {
		return kafkabench.Turn{Load: kafkabench.Speed{Rate: rate, CPU: 1 / rate}}
	}
	pair := kafkabench.Pair{Ours: []kafkabench.Turn{turn(4), turn(4), turn(4)}, Other: []kafkabench.Turn{turn(1), turn(4), turn(2)}}
	requireAll(t, pairTable([]kafkabench.Pair{pair}), "| 2.00 (1.00–4.00) | 0.50 (0.25–1.00) |")
}

func TestKafkaAgainstRunsTheOtherBuildAndSavesNothing(t *testing.T) {
	bin, err := filepath.Abs("../../bin")
	if err != nil {
		t.Fatal(err)
	}
	t.Setenv("PEERS_BIN", bin)
	other, dir := t.TempDir(), t.TempDir()
	for _, name := range []string{"millrace", "millrace-gateway"} { // the gateway is the wrong program, and exits
		if err := os.Symlink(filepath.Join(bin, "millrace"), filepath.Join(other, name)); err != nil {
			t.Fatal(err)
		}
	}
	var out strings.Builder
	err = command([]string{"kafka", "-against", other, "-rows=batches-1,tools", "-turns=1", "-turn=1ms", "-dir", dir, "-out", filepath.Join(dir, "r")}, &out)
	if err == nil || !strings.Contains(err.Error(), "millrace-gateway") {
		t.Errorf("the other gateway did not fail: %v", err)
	}
	requireAll(t, out.String(), "| batches-1 | go | ", "tools is skipped")
	if left, err := os.ReadDir(dir); err != nil || len(left) > 0 {
		t.Error(left, err)
	}
}

func TestKafkaRefusesBadArguments(t *testing.T) {
	for arg, want := range map[string]string{"-rows=lz5": "not one of", "lz4": "-rows", "-against=missing": "missing/millrace", "-turns=0": "at least 1", "-turn=0": "1ms", "-rows=lz4": ".ci/tools kafka"} {
		if err := command([]string{"kafka", "-jars", t.TempDir(), arg}, io.Discard); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", arg, err)
		}
	}
}
