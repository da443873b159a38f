package http

import (
	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/broker/partition"
)

// backlogRow is the backlog of the topics of a row that set max_backlog.
type backlogRow struct{ messages, limit, full, refusals uint64 }

func (r *backlogRow) add(topic *broker.Topic, wait func() bool) {
	limit := topic.Settings().MaxBacklog
	if limit == 0 {
		return
	}
	b := topic.Backlog(wait)
	r.messages, r.limit, r.full = r.messages+b.Messages, r.limit+limit, r.full+uint64(b.Full)
	for _, p := range topic.Partitions() {
		r.refusals += partition.Of(p).Flow().BacklogRefusals.Load()
	}
}

// perBacklog is a source with a value for each topic that sets max_backlog.
func perBacklog(value func(*backlogRow) uint64) source {
	return perTopic(func(sc *scrape, t *topicRow) {
		if t.backlog.limit > 0 || !sc.detail.want.detail {
			sc.w.Uint(value(&t.backlog), t.name)
		}
	})
}
