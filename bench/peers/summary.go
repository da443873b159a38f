package main

import "slices"

// headline is a line of the README's table.
type headline struct {
	row, text string
	of        metric
	unit      string
}

const (
	perSecond = "msg/s"
	millis    = "ms"
)

// headlines include round trips, which wait for a flush that Kafka does not make, as the load that suits millrace least.
var headlines = []headline{
	{"steady-30k", "p99 latency at 30,000 messages of 1 KiB a second", p99Millis, millis},
	{"singles", "64 producers that wait after each message", loadRate, perSecond},
	{"production-stream-1k", "writing 1 KiB messages to three nodes with TLS", loadRate, perSecond},
	{"production-stream-1k", "reading them back", readRate, perSecond},
	{"echo", "one message at a time, from producer to consumer", loadRate, perSecond},
	{"kill", "pause after `kill -9` of a cluster's leader", gapMillis, millis},
}

// summary returns the README's table, with those headlines that are measured.
func (r report) summary() string {
	lines := [][]string{{"", "other broker", "millrace, Go client", "millrace, Kafka client"}}
	var shown report
	for _, h := range headlines {
		i := slices.IndexFunc(r, func(m measuredRow) bool { return m.name == h.row })
		if i < 0 {
			continue
		}
		shown = append(shown, r[i])
		lines = append(lines, h.cells(r[i]))
	}
	text := markdown(lines) + shown.footnote()
	besideKafka := slices.DeleteFunc(slices.Clone(r), func(m measuredRow) bool { return !m.sides[0].jvm })
	for _, sentence := range besideKafka.memory(1) {
		text += "\n" + sentence + "\n"
	}
	return text
}

func (h headline) cells(m measuredRow) []string {
	baseline := m.sides[0]
	theirs := median(m.values(h.of, baseline.name))
	ownClient := goClient
	if m.load.fault != nil {
		ownClient = millraceCluster
	}
	return []string{
		m.marked(h.text),
		baseline.title + ": " + figure(theirs) + " " + h.unit,
		h.compare(median(m.values(h.of, ownClient.name)), theirs),
		h.compare(median(m.values(h.of, gateway.name)), theirs),
	}
}

func (h headline) compare(ours, theirs float64) string {
	if ours == 0 {
		return figure(0)
	}
	slower := ours < theirs
	if h.unit == millis {
		slower = ours > theirs
	}
	cell := figure(ours) + " " + h.unit
	if slower {
		return cell + ", slower"
	}
	return "**" + cell + "**"
}
