package monitoring

import "github.com/millrace-mq/millrace/broker"

// backlogRow is the backlog of the topics of a row that set max_backlog.
type backlogRow struct{ messages, limit, full, refusals uint64 }

// add adds a topic's backlog, its limit, and the publishes that the limit has refused. A topic without max_backlog is
// left out. wait is called instead of blocking on a busy partition; see Topic.Backlog.
func (r *backlogRow) add(topic *broker.Topic, wait func() bool) {
	limit := topic.Settings().MaxBacklog
	if limit == 0 {
		return
	}
	b := topic.Backlog(wait)
	r.messages, r.limit, r.full = r.messages+b.Messages, r.limit+limit, r.full+uint64(b.Full)
	for _, p := range topic.Partitions() {
		r.refusals += p.Flow().BacklogRefusals.Load()
	}
}

// perBacklog returns the source of a metric about max_backlog. With detail, only the topics that set a limit get a
// series. The total is always written.
func perBacklog(value func(*backlogRow) uint64) source {
	return perTopic(func(sc *scrape, t *topicRow) {
		if t.backlog.limit > 0 || !sc.detail.want.detail {
			sc.w.Uint(value(&t.backlog), t.name)
		}
	})
}
