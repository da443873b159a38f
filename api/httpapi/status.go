package httpapi

import (
	"time"

	report "github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

type health struct {
	OK       bool            `json:"ok"`
	Problems []healthProblem `json:"problems" doc:"Those of /healthz that the user may see."`
	Topics   []topicHealth   `json:"topics" doc:"Topics that are not ok; at most 1,000."`
	Notice   string          `json:"notice,omitzero" doc:"Something to know that is not a problem: that the data is in memory."`
	Notices  []string        `json:"notices,omitzero" doc:"Other things that are not problems: certificates and tokens that expire soon, a held upgrade, partitions that depend on one zone or node, limits of consumer groups, queues that refusals have stalled, and open transactions that delay readers."`
}

type healthProblem struct {
	Check string `json:"check" doc:"For example process, disk, flush, clock, topic, storage or damage."`
	Topic string `json:"topic,omitzero"`
	Text  string `json:"text"`
}

type topicHealth struct {
	Topic string `json:"topic"`
	State string `json:"state" doc:"For example unserved, failed, read-only or damaged."`
}

type healthInput struct {
	Topic string `query:"topic" doc:"Only the problems and notices of this topic."`
}

// getHealth returns the broker's problems and notices, as far as the caller may see them.
func getHealth(a admin, in *healthInput) (health, error) {
	var reply adminwire.HealthReply
	err := a.Ask(a.ctx, protocol.OpHealth, report.NoticeCheck, &adminwire.Health{Topic: in.Topic}, &reply)
	// Warnings arrive among the problems. They are moved to the notices, so that they do not make the broker unhealthy.
	warnings := report.TakeWarnings(&reply)
	out := health{OK: len(reply.Problems)+len(reply.Topics) == 0, Problems: []healthProblem{}, Topics: []topicHealth{}}
	if a.options.Notices != nil && in.Topic == "" {
		out.Notices = a.options.Notices()
	}
	out.Notices = append(out.Notices, warnings...)
	if a.options.InMemory {
		out.Notice = report.InMemoryNotice
	}
	for _, p := range reply.Problems {
		out.Problems = append(out.Problems, healthProblem(p))
	}
	for _, t := range reply.Topics {
		out.Topics = append(out.Topics, topicHealth(t))
	}
	return out, err
}

type stats struct {
	Time     instant           `json:"time"`
	Counters map[string]uint64 `json:"counters" doc:"The stats of millrace health -o json, such as records_appended, records_sent, messages_acked and syncs."`
	Flush    histogram         `json:"flush" doc:"The latency of fsync since the start."`
	Disk     *diskSpace        `json:"disk,omitzero"`
}

type histogram struct {
	Bounds []float64 `json:"bounds_seconds" doc:"The upper end of each bucket but the last."`
	Counts []uint64  `json:"counts" doc:"Of each bucket; not cumulative."`
	Sum    float64   `json:"sum_seconds"`
}

type diskSpace struct {
	Free  uint64 `json:"free_bytes"`
	Total uint64 `json:"total_bytes"`
}

// getStats returns the broker's counters, with the latency of flushes and the disk space. The broker's STATS request
// lacks those two, so they are read directly, but only after STATS has shown that the caller has the right.
func getStats(a admin, _ *struct{}) (stats, error) {
	reply, err := a.Stats(a.ctx)
	if err != nil {
		return stats{}, err
	}
	out := stats{Time: instant(time.Now().UnixNano()), Counters: map[string]uint64{}, Flush: histogram{Bounds: []float64{}, Counts: []uint64{}}}
	for _, s := range reply.Items {
		out.Counters[s.Name] = s.Value
	}
	if m := a.options.Meters; m != nil {
		var s metrics.Snapshot
		m.Fsync.Snapshot(&s)
		out.Flush.Counts, out.Flush.Sum = s.Buckets[:s.Scale.Count+1], s.Sum
		for i := range s.Scale.Count {
			out.Flush.Bounds = append(out.Flush.Bounds, float64(s.Scale.Bound(i))/s.Scale.Per)
		}
	}
	if space := a.options.Space; space != nil {
		if free, total, err := space(); err == nil { // /v1/health reports a disk that fails
			out.Disk = &diskSpace{free, total}
		}
	}
	return out, nil
}
