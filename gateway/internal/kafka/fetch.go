package kafka

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	minShare = 256 << 10 // the part of the window for a partition that is behind; also the highest effective MinBytes
	maxShare = 2 << 20   // the most for one partition, unless the client asks for more; see cursor.depth

	maxConverters     = 4         // goroutines that convert the frames of one connection
	bytesPerConverter = 256 << 10 // the growth by decompression that justifies one

	cursorIdle       = 10 * time.Second       // how long a cursor is kept without a Fetch that names it
	subscribeTimeout = 5 * time.Second        // how long a Fetch without records waits for a partition's leader
	leaderWait       = 250 * time.Millisecond // how long the other partitions of a Fetch wait for it
)

// consumer is the reading state of a connection. Kafka clients poll with Fetch, while the broker pushes to
// subscriptions. So the consumer keeps a subscription (a cursor) open for each partition, and holds the frames that
// arrive until a Fetch asks for them.
type consumer struct {
	memory  readAhead
	inbox   *native.Inbox
	idle    *time.Timer
	starter starter

	mu          sync.Mutex // held during a Fetch
	cursors     map[cursorKey]*cursor
	bySub       map[*native.Subscription]*cursor
	window      window
	fetches     uint64 // counts the Fetch requests
	nextToGrant int    // the cursor of a Fetch that gets credit first

	searched idSearch
}

// newConsumer creates the connection's reading state at its first Fetch. A timer drops all subscriptions once the
// client has not fetched for cursorIdle. The timer does nothing while a Fetch holds the lock, since that Fetch restarts
// it.
func (c *conn) newConsumer() *consumer {
	k := &consumer{memory: readAhead{conn: c}, inbox: native.NewInbox(), cursors: map[cursorKey]*cursor{}, bySub: map[*native.Subscription]*cursor{}}
	k.starter = starter{slots: make(chan struct{}, maxStarting), finished: make(chan struct{}, 1)}
	k.window = newWindow()
	k.inbox.Allocate = k.memory.allocate
	if c.sendsFromSegments() {
		k.inbox.Hold = k.memory.hold
	}
	k.idle = time.AfterFunc(cursorIdle, func() { // a client that has stopped fetching returns its memory
		if k.mu.TryLock() {
			defer k.mu.Unlock()
			k.dropAll()
		}
	})
	return k
}

// close ends the subscriptions. k may be nil.
func (k *consumer) close() {
	if k != nil {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.idle.Stop()
		k.dropAll()
		k.starter.running.Wait()
		k.memory.close()
	}
}

// dropAll ends every subscription and frees what was read ahead.
func (k *consumer) dropAll() {
	k.fetches++ // every cursor now counts as omitted
	k.dropOmitted(true)
	k.accept(k.inbox.Take())
	k.setWindow(minWindow)
}

// stop ends the subscription of a cursor, and discards what it has read ahead.
func (k *consumer) stop(cur *cursor) {
	delete(k.bySub, cur.sub)
	cur.stop()
}

// drop stops a cursor and forgets it.
func (k *consumer) drop(cur *cursor) {
	k.stop(cur)
	delete(k.cursors, cur.key)
}

// accept passes each delivery from the broker to the cursor of its subscription. A delivery can still arrive after its
// subscription was stopped, and is then only freed.
func (k *consumer) accept(deliveries []native.Delivery) {
	for _, d := range deliveries {
		if cur := k.bySub[d.Sub]; cur != nil {
			cur.accept(d)
		} else {
			d.Free()
		}
	}
}

// fetch serves a Fetch. It finds a cursor for each partition, waits until they have enough records, and writes the
// response. It then asks the broker for more, so that the next response is ready when the client asks for it.
func (c *conn) fetch(ctx context.Context, q *kmsg.FetchRequest, r *kmsg.FetchResponse) error {
	// The request is an incremental Fetch, but the gateway never starts a fetch session.
	if q.SessionID != 0 && q.SessionEpoch > 0 {
		r.ErrorCode = kerr.FetchSessionIDNotFound.Code
		return nil
	}
	if c.consumer == nil {
		c.consumer = c.newConsumer()
	}
	k := c.consumer
	k.mu.Lock()
	defer k.mu.Unlock()
	defer k.idle.Reset(cursorIdle)
	k.window.noteRequest()
	if err := c.reservePolled(ctx, q); err != nil {
		return err
	}
	// Find the cursors, and give them the deliveries that have arrived since the last Fetch.
	cursors, err := k.cursorsFor(q, c.codec)
	if err != nil || len(cursors) == 0 { // Java's consumer names no partition when it closes
		return err
	}
	k.adoptStarted(cursors)
	k.accept(k.inbox.Take())
	named, began := c.nameCursors(ctx, cursors), time.Now()
	// Refresh what the cursors know of their partitions. If the Fetch would only wait, that is done during the wait.
	if c.onlyWaits(cursors) {
		c.refreshWhileWaiting(cursors, maxWaitOf(q))
	} else {
		c.refreshCursors(ctx, named)
		c.redirectCursors(ctx, named)
		began = time.Now()
	}
	// Wait for records. Cursors that have long waited for memory are read first.
	reading := c.takeTurns(ctx, cursors)
	starved, err := c.readStarved(ctx, reading)
	if err != nil {
		return err
	}
	wait := fetchWait{began: began, minBytes: int(q.MinBytes), maxWait: maxWaitOf(q)}
	if len(reading) < len(cursors) {
		wait.maxWait = min(wait.maxWait, pollInterval)
	}
	if err := c.awaitRecords(ctx, reading, wait, k.grant); err != nil {
		return err
	}
	// respondFromCursors uses one core, and converts at most minWindow bytes. Larger work is converted beforehand.
	if converters(reading) > 1 || k.window.size > minWindow {
		k.convert(reading)
	}
	first := max(slices.Index(cursors, starved), 0)
	if err := c.respondFromCursors(q, r, cursors, first); err != nil {
		return err
	}
	// Memory that was borrowed from the request's reservation ends with its response, so what was read into it is
	// dropped.
	if k.memory.endLoan() {
		k.dropReadAhead()
	}
	c.request.release()
	// Ask the broker for more, and prepare the next response while the client decodes this one.
	k.accept(k.inbox.Take())
	k.resizeWindow(reading, int(q.MaxBytes))
	k.grant(reading)
	k.convert(reading)
	return nil
}

// convert converts queued frames to Kafka batches ahead of the response, on several goroutines if that pays. At most
// one window of converted batches waits at a time.
func (k *consumer) convert(cursors []*cursor) {
	room := k.window.size
	for _, cur := range k.cursors {
		room -= cur.held
	}
	share := k.share(cursors, func(cur *cursor) bool { return cur.queued > 0 })
	var due []*cursor
	for _, cur := range cursors {
		if cur.reserve(&k.memory, min(cur.limit, share, room)) {
			room -= cur.held
			due = append(due, cur)
		}
	}
	concurrent.Range(len(due), converters(due), func(i int) { due[i].convert() })
}

// share divides the window among the cursors for which needs is true, and returns the bytes for each.
func (k *consumer) share(cursors []*cursor, needs func(*cursor) bool) int {
	n := 0
	for _, cur := range cursors {
		if needs(cur) {
			n++
		}
	}
	return max(k.window.size/max(n, 1), minShare)
}

// converters returns how many goroutines should convert the cursors' queued frames to Kafka batches. Only compressed
// frames are slow enough to justify several, so the number follows the bytes by which decompression will grow the
// queues.
func converters(cursors []*cursor) int {
	saved := 0
	for _, cur := range cursors {
		saved += cur.expanded - cur.queued
	}
	return max(1, min(saved/bytesPerConverter, len(cursors), maxConverters))
}

// cursorsFor returns a cursor for each partition of a request, in the request's order. If the client has moved to
// another offset or isolation level, the cursor's subscription is stopped, to start again from there.
func (k *consumer) cursorsFor(q *kmsg.FetchRequest, with codec) (cursors []*cursor, err error) {
	now, level := time.Now(), isolation(q.IsolationLevel)
	k.fetches++
	cursors = make([]*cursor, 0, len(k.cursors))
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			key := cursorKey{partitionName{t.Topic, p.Partition}, t.TopicID, q.Version >= fetchByIDVersion}
			cur := k.cursors[key]
			if cur == nil {
				cur = &cursor{key: key, name: key.partitionName, codec: with, isolation: level, created: k.fetches}
				k.cursors[key] = cur
			}
			if cur.request == k.fetches {
				return nil, refuse(kerr.InvalidRequest, "a Fetch names %.200s/%d twice", cur.name.topic, p.Partition)
			}
			if cur.next != uint64(p.FetchOffset) || cur.isolation != level {
				k.stop(cur)
				cur.next, cur.isolation = uint64(p.FetchOffset), level
			}
			cur.limit = min(int(p.PartitionMaxBytes), int(q.MaxBytes), maxWindow)
			cur.request, cur.used, cursors = k.fetches, now, append(cursors, cur)
		}
	}
	// Give up the omitted cursors at once if there are too many cursors, or if deliveries hold much more memory than
	// the window.
	tooMany := len(k.cursors) > k.memory.conn.server.maxSubscribed
	k.dropOmitted(tooMany || k.memory.used() > 2*k.window.size)
	return cursors, nil
}

// dropOmitted drops cursors that the current Fetch does not name. Clients leave out the partitions whose records they
// are still processing, so such a cursor stays for cursorIdle, unless all is set.
func (k *consumer) dropOmitted(all bool) {
	for _, cur := range k.cursors {
		if cur.request != k.fetches && (all || time.Since(cur.used) > cursorIdle) {
			k.drop(cur)
		}
	}
}

// maxWaitOf returns how long a Fetch may wait for records.
func maxWaitOf(q *kmsg.FetchRequest) time.Duration {
	if q.MinBytes <= 0 {
		return 0
	}
	return min(time.Duration(q.MaxWaitMillis)*time.Millisecond, requestTimeout)
}

// fetchWait says what awaitRecords waits for.
type fetchWait struct {
	began    time.Time
	minBytes int
	maxWait  time.Duration
}

// awaitRecords returns when the cursors have enough for a response, one has an error, or the client's wait is over.
// Meanwhile it starts the missing subscriptions, and calls grant to renew their credit.
func (c *conn) awaitRecords(ctx context.Context, cursors []*cursor, w fetchWait, grant func([]*cursor)) error {
	k := c.consumer
	timer := time.NewTimer(requestTimeout)
	defer timer.Stop()
	k.accept(k.inbox.Take())
	for {
		if err := c.subscribe(ctx, cursors); err != nil {
			return err
		}
		grant(cursors)
		// queued is the bytes that are ready for the response. coming means that a partition has stored records that
		// have not arrived yet, and starting that a subscription is still being set up.
		queued, failed, coming, starting := 0, false, false, false
		for _, cur := range cursors {
			queued, failed = queued+cur.expanded, failed || cur.err != nil
			starting = starting || cur.starting != nil
			coming = coming || cur.err == nil && cur.received < cur.end()
		}
		wait := w.maxWait
		switch {
		// Nothing is ready yet, but records may be on their way. A Fetch must return stored records however short its wait
		// is, so the wait is extended.
		case queued == 0 && (coming || starting && !failed):
			wait = max(wait, subscribeTimeout)
		case failed || queued >= min(w.minBytes, minShare):
			return nil
		}
		if wait -= time.Since(w.began); wait <= 0 {
			return nil
		}
		timer.Reset(wait)
		arrived, err := k.inbox.Wait(c.waits, timer.C, k.starter.finished)
		if err != nil {
			// The gateway or its node is stopping, or the connection has ended. Only the latter is an error.
			return c.ctx.Err()
		}
		k.accept(arrived)
	}
}

// grant gives the subscriptions credit, so that the broker sends more. A cursor at the end of its partition always gets
// a small, equal part. Cursors with a backlog are served in rotation until the window is full: a delivery has at least
// one frame however small the credit is, so serving all at once could exceed the window.
func (k *consumer) grant(cursors []*cursor) {
	// fair is the credit of a cursor at its end, share that of one with a backlog, and room what the window has left
	// after the bytes that are queued or on their way.
	fair, room := min(minWindow/len(cursors), maxShare), k.window.size
	share := k.share(cursors, func(cur *cursor) bool { return cur.next < cur.end() })
	for _, cur := range cursors {
		room -= cur.queued
		if cur.received < cur.end() && cur.err == nil {
			room -= cur.expected()
		}
	}
	for i, first := 0, k.nextToGrant; i < len(cursors); i++ {
		at := (first + i) % len(cursors)
		switch cur := cursors[at]; {
		case cur.sub == nil || cur.err != nil:
		case cur.received >= cur.end():
			cur.grant(fair)
		case room > 0:
			if n := cur.grant(min(share, cur.depth())); n > 0 {
				room, k.nextToGrant = room-max(n, cur.expected()), at+1
			}
		}
	}
}

// respondFromCursors builds and writes a Fetch response from the frames that have arrived. It borrows a buffer for the
// frames that still need converting to Kafka batches, and sends the others from where they are. The cursor at the index
// first fills the response before the others, so that a starved partition gets its turn (see readStarved).
func (c *conn) respondFromCursors(q *kmsg.FetchRequest, r *kmsg.FetchResponse, cursors []*cursor, first int) error {
	size := 0
	for _, cur := range cursors {
		size += cur.unconverted()
	}
	var out fetchedBatches
	defer out.release()
	if size > 0 {
		b, err := c.request.borrow(c.ctx, min(size+size/16, minWindow))
		if err != nil {
			return err
		}
		out.made = b.bytes
	}
	reserved := cap(out.made) + c.request.forCopy
	records := takeAll(cursors, first, min(int(q.MaxBytes), c.consumer.window.size), &out)
	if excess := cap(out.made) - reserved; excess > 0 { // a large frame was converted
		c.request.count(excess)
	}
	c.consumer.window.noteResponse(out.size)
	c.fillFetchResponse(q, r, cursors, records)
	return c.request.respondFetch(r, records, out.size > allowance)
}

// takeAll takes each cursor's batches for a response of at most limit bytes, and returns them in the order of cursors.
// It serves the cursor at the index first before the others. A cursor that gets no room after that reordering is marked
// as waiting, so that it gets a turn of its own later.
func takeAll(cursors []*cursor, first, limit int, out *fetchedBatches) (records [][]part) {
	records = make([][]part, len(cursors))
	for i := range cursors {
		at := (first + i) % len(cursors)
		cur := cursors[at]
		room := cur.limit
		// Converted batches go to out.made, which has room for only minWindow bytes.
		if cur.unconverted() > 0 {
			room = min(room, len(cur.converted)+minWindow-len(out.made))
		}
		cur.take(out, min(out.size+room, limit))
		records[at] = out.cut()
		served := len(records[at]) > 0
		cur.served = cur.served || served
		switch {
		case served && cur.err == nil:
			cur.waitingSince = time.Time{}
		// The cursor got no room because another went first. In the client's order it might have been served.
		case !served && cur.queued > 0 && first != 0:
			cur.markWaiting()
		}
	}
	return records
}

// fillFetchResponse sets each partition's offsets and error in the response. A cursor's error is reported only once the
// client has all records that preceded it. The batches themselves are added by respondFetch.
func (c *conn) fillFetchResponse(q *kmsg.FetchRequest, r *kmsg.FetchResponse, cursors []*cursor, records [][]part) {
	r.Topics = make([]kmsg.FetchResponseTopic, len(q.Topics))
	for i, t := range q.Topics {
		r.Topics[i] = kmsg.FetchResponseTopic{Topic: t.Topic, TopicID: t.TopicID, Partitions: make([]kmsg.FetchResponseTopicPartition, len(t.Partitions))}
		for j, p := range t.Partitions {
			cur, res, empty := cursors[0], &r.Topics[i].Partitions[j], len(records[0]) == 0
			cursors, records = cursors[1:], records[1:]
			res.Default()
			res.Partition, res.HighWatermark, res.LastStableOffset = p.Partition, int64(cur.ends.Visible), int64(cur.ends.Stable)
			if cur.partition != nil {
				res.LogStartOffset = int64(cur.start)
			}
			// The subscription is still starting, so the partition's end is unknown, and the client must ask again.
			if cur.starting != nil {
				res.ErrorCode, res.HighWatermark, res.LastStableOffset = kerr.NotLeaderForPartition.Code, -1, -1
			}
			if empty && cur.queued == 0 && cur.err != nil && !cur.interrupted() {
				c.refuseFetch(cur, res)
			}
			// Estimate the encoded size of the entry, from which respondFetch sizes its buffer.
			c.request.responseSize += 64
		}
		c.request.responseSize += 64 + len(t.Topic)
	}
}

// refuseFetch puts a cursor's error into its partition of the response. The cursor is then dropped, so that the next
// Fetch starts afresh, unless the error only redirects the client to another gateway. A Fetch response has no room for
// an error's text, so damage and unexpected errors are logged.
func (c *conn) refuseFetch(cur *cursor, res *kmsg.FetchResponseTopicPartition) {
	res.ErrorCode, res.HighWatermark, res.LastStableOffset, res.LogStartOffset = readErrorCode(cur.err), -1, -1, -1
	if cur.err == errRedirected {
		cur.err = nil // the cursor stays, to remember that the client was told
		return
	}
	defer c.consumer.drop(cur)
	switch e := protocol.AsError(cur.err); {
	case e.Code == protocol.OffsetOutOfRange:
		res.HighWatermark, res.LastStableOffset, res.LogStartOffset = int64(e.To), int64(e.To), int64(e.From)
	case e.Code == protocol.UnknownTopic && cur.key.byID:
		res.ErrorCode = kerr.UnknownTopicID.Code
		c.server.topicNames.forget(cur.key.id) // a broker that starts with other data may give the ID to another topic
	case res.ErrorCode == kerr.CorruptMessage.Code || res.ErrorCode == kerr.UnknownServerError.Code:
		c.server.log.Warn("cannot serve a Fetch", "client", c.nc.RemoteAddr().String(), "topic", cur.name.topic, "partition", cur.name.partition, "error", cur.err)
	}
}

// readErrorCode returns the Kafka code of an error in Fetch or ListOffsets. Java's client fails on most retriable codes
// in these responses, so a timeout or throttling is reported as NOT_LEADER_OR_FOLLOWER, which it does retry.
func readErrorCode(err error) int16 {
	if code := errorCode(err); code != kerr.RequestTimedOut.Code && code != kerr.NotEnoughReplicas.Code {
		return code
	}
	return kerr.NotLeaderForPartition.Code
}
