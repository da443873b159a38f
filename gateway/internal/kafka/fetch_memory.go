package kafka

import (
	"context"
	"time"
)

// This file keeps every partition of a Fetch moving when deliveries are dropped for lack of memory.

// memoryWait is how long a partition whose records were dropped yields to the other partitions of its consumer.
const memoryWait = 250 * time.Millisecond

func (cur *cursor) markDropped() {
	if cur.droppedAt.IsZero() {
		cur.droppedAt = time.Now()
	}
}

// starved reports whether the cursor has nothing to serve, and has yielded for long enough.
func (cur *cursor) starved() bool {
	return !cur.droppedAt.IsZero() && cur.queued == 0 && time.Since(cur.droppedAt) >= memoryWait
}

// dropReadAhead frees all deliveries. The cursors of the current Fetch stay, to remember how long they have waited.
func (k *consumer) dropReadAhead() {
	k.dropOmitted(true)
	for _, cur := range k.cursors {
		if cur.next < cur.end() {
			cur.markDropped()
		}
		k.stop(cur)
	}
	k.accept(k.inbox.Take())
}

// readStarved waits for the records of the cursor that has been starved the longest. Otherwise the others could use the
// loan, or complete the response, before its delivery arrives.
func (c *conn) readStarved(ctx context.Context, cursors []*cursor) error {
	var oldest *cursor
	for _, cur := range cursors {
		if cur.starved() && (oldest == nil || cur.droppedAt.Before(oldest.droppedAt)) {
			oldest = cur
		}
	}
	if oldest == nil {
		return nil
	}
	oldest.droppedAt = time.Time{} // if it has no leader, it delays only this Fetch
	k := c.consumer
	defer func(turn int) { k.turn = turn }(k.turn) // it is an index into all the cursors
	wait := fetchWait{began: time.Now(), minBytes: 1, forStored: c.broker.waitForLeaders(leaderWait)}
	return c.awaitRecords(ctx, []*cursor{oldest}, wait)
}
