package redrive

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/queue"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// idleLimit is how long Redrive waits for a letter that was ready at the start. Another consumer may have leased it.
const idleLimit = 3 * time.Second

// pollInterval is how often it looks for such a letter.
const pollInterval = 100 * time.Millisecond

// leaseAhead is how far a Redrive with a rate leases ahead. Each round costs a connection, and keeps its letters from
// other redrives.
const leaseAhead = 10 * time.Second

// moveChosen moves the letters at the offsets ready[i], for each i in chosen. Another redrive may take some of them, and
// may hold others for a moment and release them. So letters that were not delivered are looked up and tried again, until
// none of them has been settled for idleLimit.
func (r *redrive) moveChosen(ctx context.Context, partition uint32, ready []uint64, chosen []int) (err error) {
	var busy []int // leased to others
	for progress := time.Now(); ; {
		// Lease and move letters until some are not delivered.
		before := len(chosen) + len(busy)
		var missed []int
		for len(chosen) > 0 && len(missed) == 0 {
			if missed, chosen, err = r.lease(ctx, partition, ready, chosen); err != nil {
				return err
			}
		}
		// Look up what has become of the remaining letters, and wait if none has been settled since the last time.
		unresolved := slices.Sorted(slices.Values(slices.Concat(missed, chosen, busy)))
		if len(unresolved) == 0 {
			return nil
		}
		chosen, busy, err = r.lookUp(ctx, partition, ready, unresolved)
		switch {
		case err != nil:
			return err
		case len(chosen)+len(busy) < before:
			progress = time.Now()
		case time.Since(progress) >= idleLimit:
			r.untried += uint64(len(chosen))
			return nil
		case !r.peer.Pause(ctx, pollInterval):
			return cmp.Or(ctx.Err(), wire.ErrClosed)
		}
	}
}

// lookUp finds out what has become of selected letters that were not delivered. ready has the offsets of a page of
// letters, and indexes, in ascending order, names the ones to look up. free gets those that are still ready and busy
// those that another consumer has. Settled letters are in neither.
func (r *redrive) lookUp(ctx context.Context, partition uint32, ready []uint64, indexes []int) (free, busy []int, err error) {
	for it, err := range r.c.Peek(ctx, r.topic, partition, Subscription, protocol.StateAny, ready[indexes[0]]) {
		// Skip the letters before this one. Peek did not list them, so they are settled.
		for len(indexes) > 0 && ready[indexes[0]] < it.Offset {
			indexes = indexes[1:]
		}
		switch {
		case err != nil || len(indexes) == 0:
			return free, busy, err
		case ready[indexes[0]] != it.Offset:
			// This letter was not asked about.
		case it.State == protocol.StateReady:
			free = append(free, indexes[0])
		default:
			busy = append(busy, indexes[0])
		}
	}
	return free, busy, nil
}

// lease moves the first few selected letters, and returns the selection that is left for the next call. ready has the
// offsets of a page of letters, and chosen the indexes in ready of the selected ones. missed has the indexes that were
// tried but not delivered.
//
// A queue cannot lease single offsets. So lease consumes from the first selected letter on, and also gets the
// unselected letters in between, which it releases at the end.
func (r *redrive) lease(ctx context.Context, partition uint32, ready []uint64, chosen []int) (missed, rest []int, err error) {
	q, err := r.c.LetterQueue(r.topic, partition, r.window)
	if err != nil {
		return nil, nil, err
	}
	left := make(map[uint64]bool) // the offsets that this call has yet to move
	n := 0                        // this call tries chosen[:n]
	if r.ascending {
		// Skipped and failed letters stay leased until consume returns, so all must fit in the window. The skipped
		// ones fill at most half of it.
		for ; n < len(chosen); n++ {
			distance := chosen[n] - chosen[0]
			skipped := distance - n
			tooEarly := n > 0 && r.untilDue(n) > leaseAhead // under Options.Rate
			if distance >= r.window || skipped > r.window/2 || tooEarly {
				break
			}
			left[ready[chosen[n]]] = true
		}
		q.Ascending, q.Spec.From = true, protocol.At(ready[chosen[0]])
		q.Prefetch = chosen[n-1] - chosen[0] + 1
		err = r.consume(ctx, &q, left)
	} else {
		// An ordered queue cannot lease in ascending order, so letters arrive by lane. Take all selected ones in this
		// call, because those kept for a later call could fill the window.
		for ; n < len(chosen); n++ {
			left[ready[chosen[n]]] = true
		}
		err = r.consume(ctx, &q, left)
	}
	for _, i := range chosen[:n] {
		if left[ready[i]] {
			missed = append(missed, i)
		}
	}
	return missed, chosen[n:], err
}

// consume moves the letters whose offsets are in left as q delivers them, and releases all others. Those that were
// not delivered remain in left.
func (r *redrive) consume(ctx context.Context, q *queue.Config, left map[uint64]bool) (err error) {
	life, end := context.WithCancel(ctx)
	defer end()
	idle := time.AfterFunc(idleLimit, end)
	defer idle.Stop()
	last := slices.Max(slices.Collect(maps.Keys(left)))
	r.batch = atomicBatch{unmoved: left}
	// Setting left to nil ends the loop after the current delivery.
	for d, readErr := range queue.Deliveries(life, r.peer, q) {
		idle.Stop()
		var damage *wire.CorruptError
		switch {
		case errors.As(readErr, &damage):
			before := len(left)
			maps.DeleteFunc(left, func(offset uint64, _ bool) bool { return offset >= damage.From && offset < damage.To })
			if len(left) < before {
				r.fail(nil, readErr)
			}
		case readErr != nil && life.Err() != nil && ctx.Err() == nil: // idleLimit expired
			// Unselected letters fill the window, so the selected ones could not be delivered.
			if len(r.held) >= r.window && !r.ascending {
				err = &protocol.Error{Code: protocol.TooLarge, Detail: "messages that the filter leaves out", Actual: uint64(len(r.held)) + 1, Limit: uint64(r.window), Setting: "consumer_in_flight"}
			}
			left = nil
		case readErr != nil:
			err, left = readErr, nil
		case r.o.Drop && left[d.Offset] && uint64(d.Timestamp) > r.newest:
			// The letter is newer than any that was selected, so the topic may have been created again since
			// checkTopic.
			r.held = append(r.held, d)
			err, left = r.checkTopic(ctx), nil
		case !left[d.Offset]: // not selected, or redelivered after a lost lease
			// Free the memory; the lease is kept so that the letter does not come again.
			d.Key, d.Value, d.Headers = nil, nil, nil
			r.held = append(r.held, d)
		default:
			delete(left, d.Offset)
			if err = r.move(ctx, d); err != nil {
				left = nil
			}
		}
		// In ascending order, a delivery at or beyond the last selected offset means that another consumer has the
		// letters that remain in left.
		pastLast := r.ascending && readErr == nil && d.Offset >= last
		if len(left) == 0 || pastLast || r.limitReached() {
			err = cmp.Or(err, r.commitBatch(ctx))
			if errors.Is(err, errLeaseAgain) {
				err = nil
			}
			return errors.Join(err, r.releaseHeld(ctx)) // inside the loop, because deliveries cannot be settled after it
		}
		idle.Reset(idleLimit)
	}
	return err
}

// releaseHeld ends a round of leasing. It waits for the moves in flight, for gracePeriod longer if ctx has ended, so
// that letters whose copies were sent are still acked. It then returns the skipped and failed letters to the queue. A
// letter that cannot be released becomes ready when its lease expires.
func (r *redrive) releaseHeld(ctx context.Context) error {
	r.awaitMoves(ctx)
	grace, end := context.WithTimeout(context.WithoutCancel(ctx), gracePeriod)
	defer end()
	r.awaitMoves(grace)
	r.mu.Lock()
	list := append(r.held, r.failed...)
	r.held, r.failed = nil, nil
	r.mu.Unlock()
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), r.peer.RequestTimeout)
	defer cancel()
	answers := make(chan error, len(list))
	for _, d := range list {
		if err := d.Submit(protocol.SettleRelease, 0, "", func(err error) { answers <- err }); err != nil {
			answers <- err
		}
	}
	var firstErr error
	for range list {
		select {
		case err := <-answers:
			// A letter that is settled, or whose lease has ended, needs no release.
			if err != nil && firstErr == nil && !errors.Is(err, queue.ErrSettled) && !errors.Is(err, protocol.LeaseLost) {
				firstErr = err
			}
		case <-ctx.Done():
			return fmt.Errorf("release dead letters of %s: %w", r.topic, ctx.Err())
		}
	}
	return firstErr
}

// whyUntried explains why the queue of the letters has not delivered some that are ready. Consumers retry a temporary
// refusal, such as that of a full disk, without reporting it, so only the broker's diagnosis has it.
func (r *redrive) whyUntried(ctx context.Context) string {
	var reply adminwire.StatusReply
	var queue struct { // a part of activity.Queue, which applications should not have to link
		Diagnosis string    `json:"diagnosis"`
		Refusal   *struct{} `json:"refusal"`
	}
	err := r.link.Ask(ctx, protocol.OpSubscriptionActivity, r.topic, &protocol.SubscriptionName{Name: Subscription}, &reply)
	if err == nil {
		err = json.Unmarshal([]byte(reply.JSON), &queue)
	}
	if err != nil || queue.Refusal == nil {
		return "other consumers fill its max_in_flight, or it is ordered and an earlier letter remains"
	}
	return fmt.Sprintf("the broker has refused to deliver from it (%s)", queue.Diagnosis)
}
