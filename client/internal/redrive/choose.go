package redrive

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// pageLetters is how many dead letters are filtered before the selected ones are moved.
const pageLetters = 10_000

// pageBytes ends a page early, because all its letters may be leased, and so be in memory, at once.
const pageBytes = 16 << 20

// partition redrives the letters of a partition that were ready at the start. The callback of a flow's batch waits for
// the batch's parts, so it must not be redriven before them. Callbacks are therefore postponed to a second scan.
func (r *redrive) partition(ctx context.Context, part *protocol.SubscriptionPartition) error {
	r.postponed, r.secondScan = nil, false
	if err := r.pages(ctx, part, part.Floor); err != nil || len(r.postponed) == 0 {
		return err
	}
	r.secondScan = true
	return r.pages(ctx, part, r.postponed[0])
}

// inThisScan reports whether the current scan handles a ready letter. The first scan handles all letters but callbacks,
// whose offsets it records for the second.
func (r *redrive) inThisScan(letter *wire.Record) bool {
	if r.secondScan {
		_, postponed := slices.BinarySearch(r.postponed, letter.Offset)
		return postponed
	}
	_, isCallback := letter.Headers.Get(flow.HeaderBatch)
	if !isCallback || r.o.Drop || !r.ascending || !r.returnsToFlow(letter) {
		return true
	}
	r.postponed = append(r.postponed, letter.Offset)
	return false
}

// returnsToFlow reports whether a letter is a step of a flow, and goes back to the topic in which it died.
func (r *redrive) returnsToFlow(letter *wire.Record) bool {
	return flow.IsStep(letter.Headers) && r.returnsToOrigin(letter)
}

// returnsToOrigin reports whether a letter goes back to the topic in which it died.
func (r *redrive) returnsToOrigin(letter *wire.Record) bool {
	origin, _ := letter.Headers.Get(jobwire.HeaderOriginTopic)
	return r.o.Into == "" || r.o.Into == string(origin)
}

// pages scans the letters of a partition from an offset on. For each page it lists the ready letters, selects among
// them by reading the topic, and leases and moves only the selected ones. Letters that arrived after the redrive began
// are left alone.
func (r *redrive) pages(ctx context.Context, part *protocol.SubscriptionPartition, from uint64) error {
	for from < part.End && !r.limitReached() {
		var ready []uint64
		for it, err := range r.c.Peek(ctx, r.topic, part.Partition, Subscription, protocol.StateReady, from) {
			if err != nil {
				return err
			}
			if it.Offset >= part.End || len(ready) == pageLetters {
				break
			}
			ready = append(ready, it.Offset)
		}
		if len(ready) == 0 {
			break
		}
		chosen, next, err := r.choose(ctx, part.Partition, ready)
		if err == nil {
			err = r.checkTopic(ctx)
		}
		if err == nil {
			err = r.moveChosen(ctx, part.Partition, ready, chosen)
		}
		if err != nil {
			return err
		}
		from = next
	}
	return nil
}

// choose reads the letters at the offsets in ready without leasing them, and returns the indexes of those that the
// filter and check accept, up to the limit or pageBytes. next is the first offset that it did not examine. With DryRun it counts the
// letters and returns none.
func (r *redrive) choose(ctx context.Context, partition uint32, ready []uint64) (chosen []int, next uint64, err error) {
	end := ready[len(ready)-1] + 1
	next = ready[0] + 1
	span := 0 // bytes of the ready letters since the first that was chosen
	for rec, err := range r.read(ctx, r.topic, partition, ready[0], protocol.At(end), true) {
		if damage, ok := errors.AsType[*wire.CorruptError](err); ok {
			// Only damage to a ready letter is a failure, and the first scan has reported it.
			if i, _ := slices.BinarySearch(ready, damage.From); i < len(ready) && ready[i] < damage.To && !r.secondScan {
				r.fail(nil, err)
			}
			continue
		}
		if errors.Is(err, protocol.OffsetOutOfRange) { // retention removed some; the next page starts after them
			return chosen, next, nil
		}
		if err != nil {
			return nil, 0, err
		}
		next = rec.Offset + 1
		i, isReady := slices.BinarySearch(ready, rec.Offset)
		switch {
		case !isReady || !r.inThisScan(rec): // settled, leased to another consumer, or for the other scan
		case r.o.Filter != nil && !r.o.Filter(rec):
			r.leave()
		case r.o.Drop:
			// Lets consume notice a letter of a topic that was created again.
			r.newest = max(r.newest, uint64(rec.Timestamp))
			chosen = append(chosen, i)
		// The job was cancelled while its letter waited.
		case r.returnsToOrigin(rec) && r.cancelled.Letter(ctx, rec.Headers):
			r.stats.Cancelled++
		default:
			switch topic, err := r.check(ctx, rec); {
			// Only a refusal is the letter's fault in a dry run.
			case err != nil && (ctx.Err() != nil || r.o.DryRun && !isRefusal(err)):
				return nil, 0, err
			case err != nil:
				r.fail(nil, letterError(rec, err))
			case r.o.DryRun:
				r.sent++
				r.stats.Redriven++
				r.stats.Topics[topic]++
			default:
				chosen = append(chosen, i)
			}
		}
		if isReady && len(chosen) > 0 {
			span += producer.MessageSize(&rec.Record)
		}
		hasLimit := r.o.Limit > 0 && r.sent+uint64(len(chosen)) >= r.o.Limit
		if hasLimit || span >= pageBytes {
			return chosen, next, nil
		}
	}
	return chosen, end, nil
}

// check finds out, without sending it, whether a dead letter can be republished. It returns the destination topic, or
// the reason why not: the message cannot be rebuilt, no queue would get the copy, or the destination's size limit or
// schema would refuse it. Such letters are then not leased for a move.
func (r *redrive) check(ctx context.Context, rec *wire.Record) (topic string, err error) {
	m, err := r.message(ctx, rec)
	if err == nil {
		_, err = r.addressee(ctx, &m, rec)
	}
	if err == nil {
		err = r.cancelled.Outage(rec.Headers)
	}
	if err != nil {
		return "", err
	}
	target := r.target(ctx, m.Topic)
	if target.fit(&m, r.returnsToOrigin(rec)) == doesNotFit {
		return "", producer.TooLarge(m.Size(), uint32(target.maxMessage))
	}
	return m.Topic, target.schema.Check(m.Value)
}

// isRefusal reports whether an error is a final answer, rather than a failure to get one.
func isRefusal(err error) bool {
	e := protocol.AsError(err)
	return e.Code != protocol.Internal && !e.Retriable() && !errors.Is(err, wire.ErrDisconnected)
}
