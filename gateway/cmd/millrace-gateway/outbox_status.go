package main

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/client/outbox"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// outboxStatus serves the health check and the metrics of a relay.
type outboxStatus struct {
	maxAge time.Duration
	relay  atomic.Pointer[outbox.Relay] // nil until the broker has been reached
	latest atomic.Pointer[outboxSample]
}

// outboxSample is the content of the table at one time.
type outboxSample struct {
	at     time.Time
	topics []outbox.TopicStatus
	err    error
}

// age returns how long the topic's oldest row had waited.
func (s *outboxSample) age(t outbox.TopicStatus) time.Duration {
	if t.Waiting == 0 {
		return 0
	}
	return max(s.at.Sub(t.Oldest), 0)
}

// sample counts the rows until ctx ends. Counting a large backlog takes seconds, so it is not done for each request,
// and takes at most a tenth of the time.
func (s *outboxStatus) sample(ctx context.Context, db *sql.DB, table outbox.Table) {
	for {
		sample := &outboxSample{at: time.Now()}
		counting, cancel := context.WithTimeout(ctx, time.Minute)
		sample.topics, sample.err = table.Status(counting, db)
		cancel()
		s.latest.Store(sample)

		pause := time.Second
		if sample.err == nil {
			pause = min(max(pause, 9*time.Since(sample.at)), time.Minute)
		}
		if concurrent.Sleep(ctx, pause) != nil {
			return
		}
	}
}

func (s *outboxStatus) current() *outboxSample {
	if sample := s.latest.Load(); sample != nil {
		return sample
	}
	return &outboxSample{err: errors.New("the table has not been read yet")}
}

// databaseError returns why new rows cannot be seen, or nil. The sample alone would not tell, because it can be taken
// from a former primary.
func (s *outboxStatus) databaseError(sample *outboxSample) error {
	relay := s.relay.Load()
	if sample.err != nil || relay == nil {
		return sample.err
	}
	return relay.Paused("")
}

// paused returns why a topic's waiting rows are not being published, or nil.
func (s *outboxStatus) paused(t outbox.TopicStatus) error {
	relay := s.relay.Load()
	switch {
	case t.Waiting == 0:
		return nil
	case relay == nil:
		return errBrokerNotReached
	}
	return relay.Paused(t.Topic)
}

var errBrokerNotReached = errors.New("the broker has not been reached yet")

func (s *outboxStatus) handler() http.Handler {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /livez", livez)
	mux.HandleFunc("GET /healthz", s.healthz)
	mux.HandleFunc("GET /metrics", s.metrics)
	return mux
}

func (s *outboxStatus) healthz(w http.ResponseWriter, _ *http.Request) {
	var h health
	sample := s.current()
	if err := s.databaseError(sample); err != nil {
		h.addProblem("database", err.Error())
	}
	if s.relay.Load() == nil {
		h.addProblem("broker", errBrokerNotReached.Error())
	}
	for _, t := range sample.topics {
		if t.Waiting > 0 {
			age := sample.age(t)
			text := fmt.Sprintf("topic %s has %s, the oldest for %v", t.Topic, cli.Plural(int(t.Waiting), "waiting row"), age.Round(time.Second))
			paused := s.paused(t)
			if paused != nil {
				text += ", and is paused: " + paused.Error()
			}
			if age > s.maxAge {
				h.addProblem("age", text)
			} else if paused != nil {
				h.Notices = append(h.Notices, text)
			}
		}
		if t.Refused > 0 {
			h.Notices = append(h.Notices, fmt.Sprintf("topic %s has %s; see millrace-gateway outbox refused", t.Topic, cli.Plural(int(t.Refused), "refused row")))
		}
	}
	h.write(w)
}

func (s *outboxStatus) metrics(w http.ResponseWriter, _ *http.Request) {
	w.Header().Set("Content-Type", metrics.ContentType)
	out := metrics.NewWriter(w, nil)
	begin := func(name string, kind metrics.Kind, help string, labels ...string) {
		out.Begin(&metrics.Family{Name: "millrace_outbox_" + name, Kind: kind, Help: help, Labels: labels})
	}
	sample := s.current()
	byTopic := func(name, help string, value func(outbox.TopicStatus) float64) {
		begin(name, metrics.KindGauge, help, "topic")
		for _, t := range sample.topics {
			out.Float(value(t), t.Topic)
		}
	}

	begin("database_up", metrics.KindGauge, "1 if the last attempt to read the table succeeded.")
	out.Uint(bit.Of[uint64](s.databaseError(sample) == nil))
	byTopic("waiting_rows", "Rows that are neither published nor refused.", func(t outbox.TopicStatus) float64 { return float64(t.Waiting) })
	byTopic("oldest_row_age_seconds", "How long the oldest of those rows has waited.", func(t outbox.TopicStatus) float64 { return sample.age(t).Seconds() })
	byTopic("refused_rows", "Rows that were set aside.", func(t outbox.TopicStatus) float64 { return float64(t.Refused) })
	byTopic("topic_paused", "1 while an error keeps this relay from publishing to the topic.", func(t outbox.TopicStatus) float64 {
		return float64(bit.Of[uint8](s.paused(t) != nil))
	})
	begin("max_age_seconds", metrics.KindGauge, "The value of --max-age.")
	out.Float(s.maxAge.Seconds())
	var published uint64
	if relay := s.relay.Load(); relay != nil {
		published = relay.Published()
	}
	begin("published_rows_total", metrics.KindCounter, "Rows that the broker has confirmed to this relay, including repeats.")
	out.Uint(published)
	_, _ = out.Close() // the scraper has gone
}
