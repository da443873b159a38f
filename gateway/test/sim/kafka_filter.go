package sim

import (
	"context"
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// filteredQueue is a native queue that wants some of the records of Kafka producers, in whatever form they are stored.
type filteredQueue struct {
	filter    model.Filter // of numberHeader
	delivered map[int]bool // by number
}

func (q *filteredQueue) wants(number int) bool {
	return q.filter.Matches([]string{strconv.Itoa(number)})
}

func (w *kafkaWorkload) startFilteredQueue(ctx context.Context) error {
	w.filtered = &filteredQueue{filter: model.Filter{"1", "2*", "5*", "11*", "42", "77", "131"}, delivered: map[int]bool{}}
	settings := w.QueueSettings("filtered")
	settings.Set("visibility", "2s")
	settings.Set("max_attempts", "0")
	settings.Set("backoff_max", "1s")
	spec := protocol.SubscriptionSpec{Name: "filtered", From: protocol.Start, Settings: settings.List, DeadLetter: protocol.NoDeadLetter,
		Match: numberHeader + "=" + strings.Join(w.filtered.filter, ",")}
	if _, err := w.native.CreateSubscription(ctx, w.name, spec, true); err != nil {
		return err
	}
	queue, err := w.native.Queue(w.name, spec.Name, client.NoCreate())
	if err != nil {
		return err
	}
	w.Go(func(ctx context.Context) {
		err := queue.Work(ctx, 1, w.handleMatch)
		w.Require(ctx.Err() != nil, "queue/worker", "the worker of the filtered queue gave up: %v", err)
	})
	return nil
}

func (w *kafkaWorkload) handleMatch(_ context.Context, d *client.Delivery) error {
	header, _ := d.Headers.Get(numberHeader)
	w.Reach("record through a filter")
	w.mu.Lock()
	defer w.mu.Unlock()
	number := w.identify(d.Key, d.Value, header)
	w.Require(w.filtered.wants(number), "filter/other", "the filtered queue has delivered record %d at %v", number, d)
	w.filtered.delivered[number] = true
	return nil
}

// requireMatchesDelivered returns an error while the filtered queue has not delivered a stored record that it wants.
func (w *kafkaWorkload) requireMatchesDelivered() error {
	if w.filtered == nil {
		return nil
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, r := range w.log.Stored {
		if w.filtered.wants(r.Number) && !w.filtered.delivered[r.Number] {
			return fmt.Errorf("the filtered queue has not delivered record %d at %v", r.Number, r.Address)
		}
	}
	return nil
}
