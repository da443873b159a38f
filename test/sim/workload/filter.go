package workload

import (
	"cmp"
	"context"
	"math/rand/v2"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	// matchSetting names the filter among a queue's settings and choices. It is a text, so the protocol's table lacks it.
	matchSetting = "match"
	// eventHeader is the header that filters match.
	eventHeader = "event"
	// wantedEvent matches every filter of the catalog.
	wantedEvent = "order.placed"
)

// MaybeFilter gives a queue a filter of the catalog for the given percentage of seeds.
func (s *Settings) MaybeFilter(percent int) {
	s.Filter = Pick(s.env.Choices, s.owner+"."+matchSetting, percent, nil, filterCatalog()...)
}

// maybeMatchAll returns, in some seeds, a pattern that every numbered message matches. The queue's rules stay the same.
func (s *Settings) maybeMatchAll() string {
	return Pick(s.env.Choices, s.owner+"."+matchSetting, 25, "", numberHeader+"=*")
}

// patternOf writes a filter as on the command line; empty = none.
func patternOf(f model.Filter) string {
	if len(f) == 0 {
		return ""
	}
	return eventHeader + "=" + strings.Join(f, ",")
}

// anyEvents returns the values of eventHeader for a message. Several of them nearly match a filter.
func anyEvents(rng *rand.Rand) []string {
	one := func() string {
		return OneOf(rng, wantedEvent, wantedEvent, wantedEvent, "order.placed.late", "order.refunded", "order", "Order.placed", "payment.", "")
	}
	switch rng.IntN(8) {
	case 0:
		return nil
	case 1:
		return []string{one(), one()}
	}
	return []string{one()}
}

func eventHeaders(events ...string) (headers []client.Header) {
	for _, event := range events {
		headers = append(headers, client.Header{Name: eventHeader, Value: []byte(event)})
	}
	return headers
}

// mayFilter reports whether the queue has a filter, or may get one.
func (t *Target) mayFilter() bool { return len(t.queue.Filter) > 0 || t.Undergoes(FilterChanges) }

// filters returns the history of the queue's filter so far.
func (t *Target) filters() model.Filters {
	t.mu.Lock()
	defer t.mu.Unlock()
	return model.Filters{Initial: t.queue.Filter, Changes: slices.Clone(t.filterChanges)}
}

// nextFilter returns a filter that takes all that the queue's present one does; nil = none. A narrower one would end jobs
// that have entered the queue. The model of jobs has no rules for that, and the workload backfill covers it.
func (t *Target) nextFilter(rng *rand.Rand) model.Filter {
	history := t.filters()
	present := history.Initial
	for _, change := range history.Changes {
		switch change.Outcome {
		case model.Unknown: // it may arrive after any later change
			return change.Filter
		case model.Done:
			present = change.Filter
		}
	}
	wider := []model.Filter{nil}
	for _, f := range filterCatalog() {
		if !match.Narrows(patternOf(present), patternOf(f)) {
			wider = append(wider, f)
		}
	}
	return OneOf(rng, wider...)
}

// changeFilter widens or removes the filter.
func (t *Target) changeFilter(ctx context.Context, rng *rand.Rand) (err error) {
	e := t.env
	change := model.FilterChange{Filter: t.nextFilter(rng)}
	spec := protocol.SubscriptionSpec{Name: t.queueName, Match: cmp.Or(patternOf(change.Filter), protocol.NoFilter)}
	change.Call, err = e.Call(func() error {
		_, err := t.admin.AlterSubscription(ctx, t.topic.owner, spec)
		return err
	})
	e.Note(t.admin.Name, "sets match=%s in %s %s, error %v", spec.Match, t.topic.owner, t.queueName, err)
	if err != nil {
		change.Outcome = model.Unknown // partitions fail independently
	}

	t.mu.Lock()
	defer t.mu.Unlock()
	t.filterChanges = append(t.filterChanges, change)
	if err == nil {
		t.filter = change.Filter
	}
	return err
}
