package lease

import (
	"cmp"
	"context"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// subscription is a fetcher's link to one partition, or the reason that it has none.
type subscription struct {
	*native.Subscription // nil if it has failed to start
	partition            *partition
	reply                protocol.QueueSubscribeReply
	err                  error

	origin  Origin
	arrived protocol.Grant // the last one
}

// subscribe starts subscriptions. handleSubscriptions takes their results.
//
// Subscribing waits for the leader's response, so one slow or missing leader would hold up the partitions of the others.
// With several leaders, subscriptions therefore start in the background.
func (f *fetcher) subscribe(ctx context.Context, list []*partition) {
	if len(list) == 0 {
		return
	}
	if !f.picker.severalLeaders {
		f.subscribeInParallel(ctx, list, native.SubscribeShare)
		return
	}
	byLeader := map[leaderID][]*partition{}
	for _, part := range list {
		byLeader[part.leader] = append(byLeader[part.leader], part)
	}
	for leader, led := range byLeader {
		f.subscribing.Go(func() { f.subscribeAt(leader, led) })
	}
}

// subscribeAt subscribes to the partitions of one leader. Few goroutines suffice if it answers quickly, which the first
// partition shows.
func (f *fetcher) subscribeAt(leader leaderID, list []*partition) {
	distant := func() bool {
		var took time.Duration
		f.queue.update(func() { took = f.queue.scheduler.leaders.took[leader].Last })
		return leader == 0 || took >= f.picker.baseline+distantMargin
	}
	if !distant() {
		f.subscribeInParallel(f.life, list[:1], 1)
		list = list[1:]
	}
	share := native.SubscribeShare
	if distant() {
		share = 1
	}
	f.subscribeInParallel(f.life, list, share)
}

// subscribeInParallel uses a goroutine for each share of the list. Of the picker, it reads only what stays constant.
func (f *fetcher) subscribeInParallel(ctx context.Context, list []*partition, share int) {
	native.InParallel(len(list), share, func(i int) {
		part, began := list[i], time.Now()
		sub := f.subscribeTo(ctx, part)
		f.queue.update(func() {
			f.started = append(f.started, sub)
			if sub.err == nil && part.leader != 0 {
				f.queue.scheduler.leaders.record(part.leader, time.Since(began))
			}
		})
		f.inbox.Wake()
	})
}

// subscribeTo subscribes to one partition.
func (f *fetcher) subscribeTo(ctx context.Context, part *partition) *subscription {
	m := protocol.PoolSubscribe{Lease: math.MaxUint64} // it gives no leases back
	m.Consumer, m.Holder = f.consumer, f.Holder
	if f.LateAcks {
		m.Flags |= protocol.QueueLateAcks
	}
	if f.Visibility != 0 {
		m.Flags |= protocol.QueueWillExtend
	}
	if f.KeyBatches {
		m.Flags |= jobwire.FlagKeyBatches
	}
	sub := &subscription{partition: part}
	sub.Subscription, sub.reply, sub.err = subscribeDetached(ctx, f.session, f.Queue, uint32(part.number), f.inbox, protocol.OpPoolSubscribe, m)
	if f.LateAcks && sub.err == nil {
		sub.origin = originOf(sub.Subscription, sub.reply)
	}
	return sub
}

// handleSubscriptions passes the results of subscribe to the picker. It returns an error that concerns the whole queue.
func (f *fetcher) handleSubscriptions() (err error) {
	var started []*subscription
	f.queue.update(func() { started, f.started = f.started, nil })
	for _, sub := range started {
		f.subs[sub.partition.number] = sub
		f.queueVisibility = max(f.queueVisibility, time.Duration(sub.reply.VisibilityMillis)*time.Millisecond)
		switch {
		case ofOnePartition(sub.err):
			f.fail(sub.partition, sub.err)
		case sub.err != nil:
			err = cmp.Or(err, sub.err)
		default:
			f.picker.subscribed(sub.partition)
		}
	}
	return err
}

// ofOnePartition reports whether the other partitions of a queue may work in spite of an error.
func ofOnePartition(err error) bool {
	return errors.Is(err, protocol.NoQuorum) || errors.Is(err, protocol.ReadOnly) || errors.Is(err, protocol.StorageFailed) || errors.Is(err, protocol.Corrupt)
}
