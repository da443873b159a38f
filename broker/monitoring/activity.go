package monitoring

import (
	"context"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/internal/display"
)

// seriesOfActivity is the most series that the figures of one queue have.
const seriesOfActivity = 9

// activity collects the figures that the monitor has for each queue, such as its rates and workers, if the scrape asks
// for detail. They have the lowest priority under max_series, and get only the room that all other series leave. The
// queues of one topic get theirs together or not at all.
func (d *detail) activity(b *broker.Broker, m *monitor.Monitor) {
	if m == nil || !d.want.detail {
		return
	}
	var topics []*broker.Topic
	for i := range d.topics {
		row := &d.topics[i]
		t, err := b.Topic(row.name)
		if n := seriesOfActivity * len(row.queues); d.series+n > d.want.series {
			d.dropped += n
		} else if err == nil && n > 0 {
			topics, d.series = append(topics, t), d.series+n
		}
	}
	d.figures = m.Exported(context.Background(), topics)
}

// perFigures returns a source that calls write for each queue whose figures this node exports.
func perFigures(write func(sc *scrape, f *activity.Figures, topic, queue string)) source {
	return source{write: func(sc *scrape) {
		for i := range sc.detail.figures {
			q := &sc.detail.figures[i]
			write(sc, &q.Figures, q.Topic, display.Escape(q.Name))
		}
	}}
}

// optionalFigure returns the source of a metric that a queue may not have a value for yet. Such a queue gets no series.
func optionalFigure(value func(*activity.Figures) *float64) source {
	return perFigures(func(sc *scrape, f *activity.Figures, topic, queue string) {
		if v := value(f); v != nil {
			sc.w.Float(*v, topic, queue)
		}
	})
}
