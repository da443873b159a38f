package main

import (
	"fmt"
	"math"
	"slices"
)

// headline is a line of the README's table.
type headline struct {
	row  string
	of   *quantity
	text string
}

var headlines = []headline{
	{"singles", writeRate, "64 producers that wait after each message"},
	{"stream-1k", writeRate, "writing 1 KiB messages"},
	{"stream-1k", readingRate, "reading them back"},
	{"production-stream-1k", writeRate, "writing them to three nodes with TLS"},
	{"backlog", writeRate, "writing three times as much as memory holds"},
	{"backlog", tailLatency, "p99 latency while a reader catches up from the disk (lower is better)"},
}

func (r report) find(row string) (m measuredRow, found bool) {
	i := slices.IndexFunc(r, func(m measuredRow) bool { return m.name == row })
	if i < 0 {
		return m, false
	}
	return r[i], true
}

// opening returns the README's first figure, or "" if that is not measured.
func (r report) opening() string {
	m, found := r.find(million().name)
	if !found {
		return ""
	}
	seconds := float64(m.messages) / median(m.values(loadRate, goClient.name))
	peak := slices.Max(m.values(brokerMiB, goClient.name))
	return fmt.Sprintf("**A million messages in %s s:** stored with fsync, read back and verified on %s. The broker needs %.0f MiB.\n",
		figure(seconds), count(m.result.Machine.Cores, "core"), peak)
}

// summary returns the README's comparison with Kafka, and the pause of a failover.
func (r report) summary() string {
	besideKafka := slices.DeleteFunc(slices.Clone(r), func(m measuredRow) bool { return !m.has(kafka) })
	_, peaks := besideKafka.peaks(1)
	text := besideKafka.headlineTable() + fmt.Sprintf("\nPeak memory with 1 node: Kafka %.0f MiB, the broker %.0f MiB, or %.0f MiB with its gateway.\n",
		peaks[kafka.program], peaks[goClient.program], peaks[oneProcess.program])
	if m, found := r.find("kill"); found {
		text += fmt.Sprintf("After `kill -9` of a cluster's leader, a producer pauses for %s ms with millrace, and for %s ms with NATS.\n",
			figure(median(m.values(gapMillis, millraceCluster.name))), figure(median(m.values(gapMillis, natsCluster.name))))
	}
	return text
}

// headlineTable has those headlines that are measured, and the worst loss in any row.
func (r report) headlineTable() string {
	header := []string{"", "Kafka without fsync"}
	withFsync := slices.ContainsFunc(r, func(m measuredRow) bool { return m.has(kafkaFsync) })
	if withFsync {
		header = append(header, kafkaFsync.title)
	}
	lines := [][]string{append(header, "millrace, Go client", "millrace, Kafka client")}

	shown := headlines
	worst, loses := r.worstLoss()
	if loses && !slices.ContainsFunc(shown, func(h headline) bool { return h.row == worst.row && h.of == worst.of }) {
		shown = append(slices.Clip(shown), worst)
	}
	for _, h := range shown {
		m, found := r.find(h.row)
		if !found {
			continue
		}
		ratio := func(s side) string { return m.compare(h.of, s, kafka.name).cell("×") }
		cells := []string{h.text, figure(median(m.values(h.of.of, kafka.name))) + " " + h.of.unit}
		if withFsync {
			cells = append(cells, ratio(kafkaFsync))
		}
		lines = append(lines, append(cells, ratio(goClient), ratio(oneProcess)))
	}
	return markdown(lines)
}

// worstLoss returns the line in which a side of the README's table is furthest behind Kafka without fsync.
func (r report) worstLoss() (worst headline, found bool) {
	least := math.Inf(1)
	for _, m := range r {
		for _, q := range m.quantities() {
			for _, s := range []side{goClient, oneProcess} {
				if c := m.compare(q, s, kafka.name); c.slower() && c.lead() < least {
					least = c.lead()
					worst, found = headline{m.name, q, "the worst result of these columns: " + m.describe(q)}, true
				}
			}
		}
	}
	return worst, found
}

// describe names a quantity of the row for a reader who does not see the row's table.
func (r row) describe(q *quantity) string {
	text := r.text
	switch q {
	case readingRate:
		text = r.readText
	case tailLatency:
		text = "p99 latency (lower is better) at " + text
	}
	if r.secure {
		text += ", on three nodes with TLS"
	}
	return text
}
