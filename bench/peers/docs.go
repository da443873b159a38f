package main

import (
	"fmt"
	"path/filepath"
	"strings"
)

const (
	readmePage     = "README.md"
	benchmarksPage = "docs/operations/benchmarks.md"
	costsPage      = "docs/reference/costs.md"
	chartsPage     = "docs/operations/peers.html"
)

// published lists the generated tables, with their files in bench/receipts.
var published = []struct {
	page, block string
	receipts    []string
}{
	{benchmarksPage, "headline", []string{"peers"}},
	{benchmarksPage, "cluster", []string{"cluster"}},
	{benchmarksPage, "headline-slow-disk", []string{"slow-disk"}},
	{benchmarksPage, "cluster-slow-disk", []string{"slow-disk"}},
	{costsPage, "http", []string{"http"}},
	{costsPage, "sqs", []string{"sqs"}},
	{costsPage, "scenarios", []string{"scenarios"}},
	{costsPage, "idle-workers", []string{"idle", "idle-forwarded"}},
}

// writeDocs rewrites every table that comes from saved results, in the repository at root.
func writeDocs(root string) error {
	kafka, err := readKafkaReport(filepath.Join(root, kafkaReceipt))
	if err != nil {
		return err
	}
	pages := map[string][]block{benchmarksPage: {{"kafka", kafka.tables()}}}
	reports := map[string]*report{}
	for _, p := range published {
		r := &report{}
		for _, name := range p.receipts {
			if err := r.read(filepath.Join(root, "bench", "receipts", name+".jsonl")); err != nil {
				return fmt.Errorf("%s: %w", name, err)
			}
		}
		reports[p.block] = r
		for _, b := range r.blocks() {
			if b.name == p.block {
				pages[p.page] = append(pages[p.page], b)
			}
		}
	}
	pages[readmePage] = []block{{"kafka", kafka.summary()}, {"peers", peersSummary(reports["headline"], reports["cluster"])}}
	for page, blocks := range pages {
		for _, b := range blocks {
			if err := b.writeTo(filepath.Join(root, page)); err != nil {
				return err
			}
		}
	}
	return reports["headline"].page(filepath.Join(root, chartsPage))
}

// peersSummary returns the README's comparison with Redis and NATS.
func peersSummary(standalone, cluster *report) string {
	cell := func(r *report, row string) string {
		rows := r.measured(selected(row))
		if len(rows) == 0 {
			return "–"
		}
		return rows[0].ratioText()
	}
	var w strings.Builder
	w.WriteString("| load | ratio to Redis Streams, one node | ratio to a NATS JetStream stream, three nodes |\n|---|---|---|\n")
	for _, load := range []struct{ suffix, text string }{
		{"waiting", "single messages"}, {"1", "batches, 1 partition"}, {"12", "batches, 12 partitions"}, {"120", "batches, 120 partitions"},
	} {
		fmt.Fprintf(&w, "| %s | %s | %s |\n", load.text, cell(standalone, "durable-"+load.suffix), cell(cluster, "cluster-"+load.suffix))
	}
	return w.String()
}
