package kafka

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A frame is the broker's stored form of a batch of messages. A run is a sequence of frames that the broker appends
// whole or not at all. A writer is a connection's state for one partition to which it publishes (see partitionWriter).
// The table of producers is where a partition remembers recent sequence numbers, in order to detect duplicates and
// gaps.

const (
	// Kafka's sequence numbers wrap at 31 bits, and the broker's at 32. The gateway has to infer the broker's topBit,
	// and tries the other value if the broker's answer shows that it was wrong.
	topBit = 1 << 31

	// maxThrottle bounds the pause that a response asks for. A quota saves up one second, so none of it is lost.
	maxThrottle = time.Second
)

// retrier paces the retries of a request, and ends them when the client's time is up or the connection is closing. It
// is safe for concurrent use.
type retrier struct {
	closing context.Context
	until   time.Time
}

// retrier returns a retrier that ends with the client's timeout, and early enough before the end of ctx to get the
// answer to a last attempt.
func (c *conn) retrier(ctx context.Context, timeoutMillis int32) retrier {
	deadline, _ := ctx.Deadline() // every request has one
	until := deadline.Add(-requestTimeout / 5)
	if asked := time.Now().Add(time.Duration(timeoutMillis) * time.Millisecond); timeoutMillis > 0 && asked.Before(until) {
		until = asked
	}
	return retrier{c.waits, until}
}

// pause waits before another attempt, given the number of repeats so far. The wait starts at zero and grows to 200 ms.
// It reports false if there should be no further attempt, because the client's time would be over or the connection is
// closing.
func (p retrier) pause(repeats int) bool {
	wait := min(time.Duration(repeats*repeats)*2*time.Millisecond, 200*time.Millisecond)
	return time.Until(p.until) > wait && concurrent.Sleep(p.closing, wait) == nil && p.closing.Err() == nil
}

// retry calls try again while it fails because the partition has no leader.
func (p retrier) retry(try func() error) error {
	for repeats := 0; ; repeats++ {
		if err := try(); !leaderless(err) || !p.pause(repeats) {
			return err
		}
	}
}

// leaderless reports whether a request has failed because it did not reach the partition's leader. Such a request had
// no effect, so it is safe to open the partition again and repeat it.
func leaderless(err error) bool { return err != nil && kafkaError(err) == kerr.NotLeaderForPartition }

// attempts is what the answers to a batch have shown so far.
type attempts struct {
	offset int64
	err    error

	resent           bool // it was sent again, and so after all earlier batches had their results
	maybeStored      bool // an attempt may have stored it
	duplicate        bool // the broker has called it a duplicate at offset, and its other sequence is being tried
	reopen           bool // its handle is no longer valid
	notInTransaction bool // its partition does not know its transaction
	reopened         *native.Partition
}

// complete waits for the results of batches that were sent, resends those that need it while the client's time lasts,
// and answers all. If a quota has delayed a batch, the response asks the client to slow down. Earlier requests are
// complete.
func (p *produceCall) complete(ctx context.Context, batches []*batch) {
	// throttled is when a quota first refused a batch. A full backlog has the same code, but is no quota.
	var throttled time.Time
	for repeats := 0; len(batches) > 0; repeats++ {
		var again []*batch
		for _, b := range batches {
			if b.Run != nil {
				b.err = b.Run.Wait(ctx)
			}
			if e := protocol.AsError(b.err); e != nil && e.Code == protocol.Throttled && !backlogFull(e) && throttled.IsZero() {
				throttled = time.Now()
			}
			if b.handleResult() {
				again = append(again, b)
				p.markForRestart(b.writer)
			} else {
				p.conclude(b)
			}
		}
		if len(again) == 0 {
			break
		}
		batches = again
		if !p.retries.pause(repeats) {
			for _, b := range again {
				b.giveUp()
				p.conclude(b)
			}
			break
		}
		p.resend(ctx, batches)
	}
	if !throttled.IsZero() {
		p.response.ThrottleMillis = int32(min(time.Since(throttled), maxThrottle).Milliseconds()) + 1
	}
}

// backlogFull reports whether a Throttled error is due to the topic's max_backlog, and not to a quota.
func backlogFull(e *protocol.Error) bool { return e.Setting == protocol.SettingMaxBacklog.Spec().Name }

// markForRestart notes that a batch of w was not stored at the first attempt; see producer.needsRestart.
func (p *produceCall) markForRestart(w *partitionWriter) {
	w.needsRestart = true
	p.producer.needsRestart.Store(true)
}

// resend sends batches again. One that cannot be converted, or whose partition cannot be opened or added to its
// transaction, gets an error instead of a run.
func (p *produceCall) resend(ctx context.Context, batches []*batch) {
	native.InParallel(len(batches), 1, func(i int) {
		b := batches[i]
		b.Run, b.err, b.resent = nil, nil, true
		// The batch gets a handle of its own, because the writer's belongs to the goroutine that reads the connection.
		if b.reopen {
			b.reopened.Close()
			b.reopened, b.topicID, b.err = p.broker.openIdentified(ctx, b.name, nil)
			b.Partition, b.reopen = b.reopened, b.err != nil
		}
		if b.notInTransaction && b.err == nil {
			b.err, b.notInTransaction = p.addRefused(ctx, b), false
		}
	})
	var open []*batch
	for _, b := range batches {
		switch {
		case b.err != nil:
		case b.form == convertedLate:
			// The broker has refused the batch in its Kafka form, so it is converted now.
			b.err = p.sendLate(ctx, b)
		default:
			open = append(open, b)
		}
	}
	send(ctx, open)
}

// handleResult examines the broker's answer to an attempt, and reports whether to send the batch again. If so, it
// prepares the batch for that. Otherwise b.err or b.offset is what the client is told.
func (b *batch) handleResult() (again bool) {
	if b.err == nil {
		return b.handleAck()
	}
	e := protocol.AsError(b.err)
	b.maybeStored = b.maybeStored || e.Code == protocol.UnknownOutcome
	switch {
	// An earlier batch has failed, and the client will send it again. This batch must not overtake it, so it fails too.
	case b.writer.failed != nil:
		b.err = b.writer.failed
	case e.Code == protocol.OutOfSequence:
		return b.handleOutOfSequence(e)
	case e.Code == protocol.BadRequest && e.Setting == txn.OutsideTransaction:
		b.err = refuse(kerr.InvalidTxnState, "%v", e)
	case e.Code == protocol.Denied && e.Setting == txn.DeniedID:
		b.err = refuse(kerr.TransactionalIDAuthorizationFailed, "%v", e)
	case e.Code == protocol.NoTransaction:
		// The partition does not know the transaction. resend adds the partition to it first.
		b.notInTransaction = true
		return true
	case b.form == unchanged && b.Run != nil && refusedForm(e):
		// The broker may only object to the Kafka form. Convert this batch and, since each refusal interrupts the
		// pipeline, also the writer's next ones.
		b.form = convertedLate
		b.writer.convertsUntil.Store(time.Now().Add(refusalPause).UnixNano())
		return true
	// The broker's error names a size that the producer has not sent, so the compressed size is added.
	case e.Code == protocol.TooLarge && b.Run != nil && b.codec != codecNone:
		b.err = refuse(kerr.MessageTooLarge, "the batch has %d bytes as it was sent; after its conversion: %v", len(b.records), e)
	case e.Code == protocol.SchemaViolation:
		b.err = &recordError{int32(e.From), e}
	case e.Code == protocol.Throttled:
		// An idempotent producer keeps its order by itself, and can serve its other partitions until a backlog has room.
		return !backlogFull(e) || b.numbering != byClient
	// Open the partition again and resend if its leader has changed, or if the topic is unknown, since it may have been
	// created again.
	case leaderless(b.err),
		e.Code == protocol.UnknownOutcome && b.numbering != unnumbered,
		e.Code == protocol.UnknownTopic && b.Run != nil:
		// After an unknown outcome, only a batch with a sequence is repeated, because the broker drops its duplicate.
		b.reopen = true
		return true
	}
	return false
}

// handleAck examines an acknowledgement, and reports whether to send the batch again.
//
// After Kafka's sequence has wrapped, a new batch with the wrong topBit can match an old one that the broker remembers,
// and would be dropped as a duplicate. So a batch that is called a duplicate is sent once more with the other topBit,
// and the later of the two offsets is the right one.
func (b *batch) handleAck() (again bool) {
	at := b.Run.Next(true)
	position, flags := at.Base, at.Flags
	offset := int64(position)
	switch {
	case b.duplicate && offset < b.offset:
		// The second attempt has matched an older batch, so the first offset and sequence were right.
		b.first ^= topBit
	case b.duplicate || b.numbering != byClient || flags&protocol.AckDuplicate == 0:
		// This is the usual acknowledgement, or that of a second attempt with the later offset.
		b.offset = offset
	default:
		b.offset, b.duplicate = offset, true
		b.Flags &^= protocol.RunResume // with it, the broker would skip to the other sequence and store the batch again
		b.renumber(b.first ^ topBit)
		return true
	}
	return false
}

// handleOutOfSequence decides what to do with a batch that got OUT_OF_SEQUENCE, and reports whether to send it again.
// The error names the sequence that the broker expects, or 0 for an unknown producer.
//
// A first attempt never fails here, because earlier batches may have been resent since the broker answered. A client's
// batch keeps the lower 31 bits of its sequence, by which the broker recognizes a duplicate. The first row that matches
// decides:
//
//	numbered by  state of the batch                          meaning                          outcome
//	gateway      first attempt                               the answer may be out of date    send again
//	gateway      ahead of the broker, or unknown producer    it is not stored                 send with the expected sequence
//	gateway      behind, after an unknown outcome            that attempt stored it           success, without an offset
//	client       duplicate; the other top bit is far off     the duplicate was real           success, at its offset
//	either       first attempt, or the wrong top bit         the answer proves nothing        send with the nearest top bit
//	client       next of a forgotten producer, new topic ID  the topic was created again      send with RunResume
//	client       oldest, after a gap that hides no loss      the client gave up the others    send with RunResume
//	client       may be a retry, table of producers is full  it may be stored already         UNKNOWN_SERVER_ERROR
//	client       next or oldest, table of producers is full  others have displaced it         send with RunResume
//	client       not oldest, follows a refused batch         it must wait for that batch      that batch's retriable error
//	client       not oldest, after a gap, new topic ID       the retry will show the oldest   NOT_ENOUGH_REPLICAS
//	client       not oldest, table of producers is full      the retry will show the oldest   NOT_ENOUGH_REPLICAS
//	client       after a gap, with mayOvertake               the retry will show the oldest   NOT_ENOUGH_REPLICAS
//	client       unknown producer, unless ownEpoch           earlier batches may be lost      UNKNOWN_PRODUCER_ID
//	either       any other                                   a gap, or a forgotten duplicate  OUT_OF_ORDER_SEQUENCE_NUMBER
func (b *batch) handleOutOfSequence(e *protocol.Error) (again bool) {
	expected := uint32(e.From)
	// The partition has forgotten a producer whose batches this gateway has acknowledged,
	// or it was restored from a backup that has only the earlier ones.
	restored := b.topicID != b.writer.storedIn && int32(b.writer.next-expected) > 0
	resumes := b.Flags&protocol.RunResume != 0
	forgotten := (expected == 0 || restored) && b.numbering == byClient && b.from == b.writer.stored && !b.duplicate && !resumes
	if forgotten {
		expected = b.writer.next
	}
	// The same topic may have lost batches, so only a new topic ID shows that it was created again.
	recreated := forgotten && b.topicID != b.writer.storedIn
	// gap says that the batch is ahead of the expected sequence, and afterRefused that the missing batch is the one that
	// the client was last told to retry.
	gap := int32(b.first-expected) > 0
	afterRefused := gap && b.writer.retry != nil && b.from == b.writer.retryFrom && expected == b.writer.retrySequence
	neverStored := afterRefused && expected == 0 && !resumes
	behind := forgotten && !gap && b.first != expected
	mayResume := b.numbering == byClient && !b.ownEpoch && !b.duplicate && !resumes && !behind
	// evicted says that the partition's full table of producers may have displaced this one. want is the batch's sequence
	// with the top bit that is nearest to the expected one.
	evicted := e.Setting == txn.MaybeEvicted && mayResume
	want := nearest(b.first, expected)
	switch {
	case b.numbering == byGateway && !b.resent: // earlier batches may have been stored since this answer
		return true
	case b.numbering == byGateway && (expected == 0 || gap):
		b.renumber(expected) // an earlier batch was refused for good, or the partition does not know the producer
		return true
	case b.numbering == byGateway && b.maybeStored: // it is stored, and the broker no longer knows where
		b.err, b.offset = nil, -1
	case b.duplicate && want != b.first:
		b.err, b.first = nil, want
	case want != b.first || !b.resent:
		b.renumber(want)
		return true
	case recreated && b.first == expected, b.oldest && gap && (recreated || neverStored):
		b.Flags |= protocol.RunResume
		return true
	case e.Setting == txn.MaybeEvicted && !recreated && !neverStored && b.mayPredateEviction(time.Now()):
		b.refuseInDoubt()
	case evicted && (b.first == expected || b.oldest):
		b.Flags |= protocol.RunResume
		return true
	case afterRefused && !b.oldest:
		b.err = b.writer.retry
	case recreated && gap: // every client retries after this code, and knows that nothing was stored
		b.err = refuse(kerr.NotEnoughReplicas, "the topic was created again and earlier batches are missing; retry from the oldest batch")
	case evicted:
		b.err = refuse(kerr.NotEnoughReplicas, "the partition has forgotten the producer; retry from the oldest batch")
	case gap && b.mayOvertake:
		b.err = refuse(kerr.NotEnoughReplicas, "earlier batches may be in flight at another gateway; retry from the oldest batch")
	case e.From == 0 && !b.ownEpoch:
		b.err = refuse(kerr.UnknownProducerID, "%v", e)
	default:
		b.err = refuse(kerr.OutOfOrderSequenceNumber, "%v", e)
	}
	return false
}

// nearest extends a Kafka sequence number, which wraps at 31 bits, to the broker's 32 bits. Of the two candidates, with
// and without topBit, it returns the one that is nearer to the known sequence to.
func nearest(sequence, to uint32) uint32 {
	if sequence-to+topBit/2 < topBit {
		return sequence
	}
	return sequence ^ topBit
}

// renumber changes the sequence of the batch's first record, also in the run that was made for it.
func (b *batch) renumber(first uint32) {
	if first == b.first {
		return
	}
	b.first = first
	if b.form == converted {
		renumber(b.Bytes, first)
	}
}

// giveUp is called when there is no time for another attempt. It makes sure that the error is retriable, so that the
// client sends the batch again itself.
func (b *batch) giveUp() {
	if b.err == nil || !kafkaError(b.err).Retriable {
		b.err = refuse(kerr.RequestTimedOut, "the batch could not be sent again in time")
	}
}

// conclude answers a batch that has had its last attempt, and records the outcome in its writer. After a success, that
// is the next sequence. After a retriable error, the batches behind this one must fail too, or they would overtake the
// client's retry.
func (p *produceCall) conclude(b *batch) {
	b.reopened.Close()
	w := b.writer
	if b.err == nil {
		w.progress, w.retry = progress{b.first + b.count, b.from, b.topicID}, nil
		w.inDoubt = doubtfulBatches{}
	} else {
		p.markForRestart(w)
		if kafkaError(b.err).Retriable {
			if b.numbering == byClient {
				w.awaitRetry(b.from, b.first, b.err)
			}
			w.failed = b.err
			// The other retriable codes would tell the client that the batch was not stored.
			if b.maybeStored || b.duplicate {
				b.err = refuse(kerr.RequestTimedOut, "the batch may have been stored: %v", b.err)
			}
		}
	}
	// The client will not send this batch again, so later ones need not wait for it.
	if b.err != nil && !kafkaError(b.err).Retriable {
		w.retry = nil
	}
	// The writer's batch without a sequence is no longer in flight.
	if b.numbering == unnumbered {
		w.unnumbered.Store(false)
	}
	p.answer(b)
}
