package kafka

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file serves a Fetch that names more partitions than a connection to the broker may subscribe to. The partitions
// then take turns: those without a subscription are polled at each Fetch, and get one when they have records. Further
// connections would not do, because the gateway cannot repeat a SCRAM login.

const (
	// pollInterval is the longest wait of such a Fetch, since a polled partition cannot end the wait. It is the default
	// wait of most clients.
	pollInterval = 500 * time.Millisecond

	cursorSize = 512 // bytes that a request reserves for a polled partition
)

var errNotPolled = refuse(kerr.NotLeaderForPartition, "the partition's offsets are unknown")

// reservePolled reserves the memory of the cursors that exist only during a Fetch. The others are counted with their
// subscriptions.
func (c *conn) reservePolled(ctx context.Context, q *kmsg.FetchRequest) error {
	polled := -c.server.maxSubscribed
	for _, t := range q.Topics {
		polled += len(t.Partitions)
	}
	if polled <= 0 {
		return nil
	}
	return c.request.reserve(ctx, polled*cursorSize)
}

// takeTurns returns the cursors of a Fetch that may have a subscription, in their order. The consumer forgets the
// others, for which the response has only offsets or an error.
func (c *conn) takeTurns(ctx context.Context, cursors []*cursor) []*cursor {
	k, limit := c.consumer, c.server.maxSubscribed
	if len(cursors) <= limit {
		return cursors
	}
	var holders, polled []*cursor
	for _, cur := range cursors {
		if cur.created == k.fetches {
			polled = append(polled, cur)
		} else {
			holders = append(holders, cur)
		}
	}
	c.broker.poll(ctx, polled)
	due := sortByNeed(polled)
	free := limit - len(holders)
	free += k.endTurns(holders, due-free)
	for _, cur := range polled[free:] {
		err := cur.err
		if err == nil && !cur.current {
			err = errNotPolled
		}
		k.drop(cur)
		cur.err = err
	}
	return slices.DeleteFunc(slices.Clone(cursors), func(cur *cursor) bool { return k.cursors[cur.key] == nil })
}

// sortByNeed moves the polled cursors that need a subscription to the front, and returns their number. Those have
// records, or an error that a subscription would report. Their order is random, so that none is always left out.
func sortByNeed(polled []*cursor) (due int) {
	for i, cur := range polled {
		if cur.err == nil && !cur.atEnd() {
			polled[due], polled[i] = cur, polled[due]
			due++
		}
	}
	rand.Shuffle(due, func(i, j int) { polled[i], polled[j] = polled[j], polled[i] })
	return due
}

// atEnd reports whether the client is known to have all records of the partition.
func (cur *cursor) atEnd() bool { return cur.current && cur.next == cur.end() }

// endTurns drops up to n cursors, and returns their number. It begins with those that have nothing to read. One with
// a backlog stays until the client has got some of it.
func (k *consumer) endTurns(holders []*cursor, n int) (ended int) {
	served := func(cur *cursor) bool { return cur.served }
	for _, mayEnd := range []func(*cursor) bool{(*cursor).atEnd, served} {
		for _, cur := range holders {
			running := cur.sub != nil && cur.err == nil
			if ended < n && running && mayEnd(cur) {
				k.drop(cur)
				ended++
			}
		}
	}
	return ended
}

// poll reads the offsets of partitions that have no subscription. A cursor is current afterwards if that has worked,
// and its next offset has not been removed.
func (b *broker) poll(ctx context.Context, cursors []*cursor) {
	ctx, cancel := context.WithTimeout(ctx, b.waitForPartitions(len(cursors)))
	defer cancel()
	topics := byTopic(slices.DeleteFunc(slices.Clone(cursors), func(cur *cursor) bool { return !cur.topicExists() }))
	native.InParallel(len(topics), 1, func(i int) {
		if !b.refreshTogether(ctx, topics[i]) {
			b.pollSeparately(ctx, topics[i])
		}
	})
}

// topicExists reports whether the last refresh has found the topic that the client means.
func (cur *cursor) topicExists() bool {
	replaced := cur.key.byID && topicUUID(cur.topicID) != cur.key.id
	return cur.topicID != 0 && !replaced
}

// pollSeparately opens each partition to read its offsets. It is the fallback when OFFSETS cannot be used.
func (b *broker) pollSeparately(ctx context.Context, cursors []*cursor) {
	native.InParallel(len(cursors), 1, func(i int) {
		partition, err := b.open(ctx, cursors[i].name)
		if err != nil {
			return // the cursor's subscription will report the error
		}
		defer partition.Close()
		cursors[i].confirm(partition.Start, txn.Ends{Stable: partition.End, Visible: partition.End})
	})
}
