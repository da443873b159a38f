package kafka

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// A share group is Kafka's form of a queue, and is stored as a millrace queue in each of its topics. A member holds
// each record under a lease, which Kafka calls a lock, and settles it with an acknowledgement.

// Kafka's types of acknowledgement.
const (
	ackGap int8 = iota // the offset has no record
	ackAccept
	ackRelease
	ackReject
	ackRenew
)

// settleAs has the settlement for each type. Kafka's release counts as a delivery, so it is a nack.
var settleAs = [...]protocol.SettleItem{
	ackGap:     {Verb: protocol.SettleAck},
	ackAccept:  {Verb: protocol.SettleAck},
	ackRelease: {Verb: protocol.SettleNack, Millis: protocol.BackoffMillis, Reason: "released by a share consumer"},
	ackReject:  {Verb: protocol.SettleDead, Reason: "by a share consumer"},
	ackRenew:   {Verb: protocol.SettleExtend},
}

// settleChunk is how many items with such reasons fit in one SETTLE.
const settleChunk = protocol.MaxSettleItems / 2

var errNotAcquired = refuse(kerr.InvalidRecordState, "the member does not hold the record")

type ackBatch = kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch

// settlement is the acknowledgements of a request for one partition, from when they are sent until each has an outcome.
type settlement struct {
	partition      *sharePartition
	generation     uint32                // of the queue that granted the leases
	items          []protocol.SettleItem // those without an outcome
	sub            *native.Subscription  // on which they were sent; nil if they were not
	sent           []native.Settling     // one for each chunk
	unknownOutcome error                 // of an attempt that may have taken effect
	err            error
}

// shareAcknowledge serves ShareAcknowledge, with which a member of a share group settles records without fetching more.
// A successful request with closingEpoch also ends the member's share session.
func (c *conn) shareAcknowledge(ctx context.Context, q *kmsg.ShareAcknowledgeRequest, r *kmsg.ShareAcknowledgeResponse) error {
	err := c.serveShareAcknowledge(ctx, q, r)
	r.ErrorCode, r.ErrorMessage = errorCode(err), errorMessage(err)
	if err == nil && q.ShareSessionEpoch == closingEpoch {
		c.dropShareSession()
	}
	return nil
}

// serveShareAcknowledge settles records of a share session without fetching more. All partitions are sent before any
// answer is awaited. With closingEpoch, it also releases the records that the member still holds.
func (c *conn) serveShareAcknowledge(ctx context.Context, q *kmsg.ShareAcknowledgeRequest, r *kmsg.ShareAcknowledgeResponse) error {
	if q.ShareSessionEpoch == openingEpoch {
		return refuse(kerr.InvalidShareSessionEpoch, "only a ShareFetch opens a share session")
	}
	s, err := c.enterShareSession(q.GroupID, q.MemberID, q.ShareSessionEpoch)
	if err != nil {
		return err
	}
	defer s.leave()
	s.review(ctx)
	var acks []*settlement
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			batches := make([]ackBatch, len(p.AcknowledgementBatches))
			for i, b := range p.AcknowledgementBatches {
				batches[i] = ackBatch(b)
			}
			acks = append(acks, s.acknowledge(sharePartitionID{t.TopicID, p.Partition}, batches, q.IsRenewAck))
		}
	}
	s.complete(ctx, acks)
	if q.ShareSessionEpoch == closingEpoch {
		s.releaseAll(ctx)
	}
	r.AcquisitionLockTimeoutMillis = s.lockMillis()
	for _, t := range q.Topics {
		out := kmsg.ShareAcknowledgeResponseTopic{TopicID: t.TopicID}
		for i, p := range t.Partitions {
			res := kmsg.ShareAcknowledgeResponseTopicPartition{Partition: p.Partition}
			res.ErrorCode, res.ErrorMessage = acknowledgeErrorCode(acks[i].err), errorMessage(acks[i].err)
			// -1 gives no hint of another leader, because the gateway finds the leader itself.
			res.CurrentLeader.LeaderID, res.CurrentLeader.LeaderEpoch = -1, -1
			out.Partitions = append(out.Partitions, res)
		}
		acks = acks[len(t.Partitions):]
		r.Topics = append(r.Topics, out)
	}
	return nil
}

// acknowledgeErrorCode is errorCode for an acknowledgement. INVALID_RECORD_STATE tells the client that it no longer
// holds the record.
func acknowledgeErrorCode(err error) int16 {
	if errors.Is(err, protocol.LeaseLost) || errors.Is(err, protocol.UnknownSubscription) {
		return kerr.InvalidRecordState.Code
	}
	return errorCode(err)
}

// acknowledge validates a request's acknowledgements for one partition, translates them to the broker's leases, and
// sends them without waiting. If one is invalid or names a record that the member does not hold, none is sent. renews
// says that the request may extend locks. The caller passes the result to complete, which waits for the outcome.
func (s *shareSession) acknowledge(id sharePartitionID, batches []ackBatch, renews bool) *settlement {
	p := s.partitions[id]
	st := &settlement{partition: p, err: checkAckBatches(batches, renews)}
	switch {
	case st.err != nil || len(batches) == 0:
	case p == nil:
		st.err = errNotAcquired
	case p.acknowledged == s.requests: // otherwise a small request could expand to any number of items
		st.err = refuse(kerr.InvalidRequest, "the request names the partition twice")
	default:
		// The generation identifies the queue that granted the leases, in case it is created again before they are
		// settled.
		p.acknowledged, st.generation = s.requests, p.generation
		st.items, st.err = p.locks.translate(batches)
		s.lastResponse.acknowledge(&p.locks, st.items)
		s.conn.request.count(len(st.items) * lockSize)
		st.send()
	}
	return st
}

// checkAckBatches refuses malformed acknowledgements. renews is the request's IsRenewAck, without which it may not
// renew locks.
func checkAckBatches(batches []ackBatch, renews bool) error {
	last := int64(-1)
	for _, b := range batches {
		types := b.AcknowledgeTypes
		switch {
		case b.FirstOffset <= last || b.LastOffset < b.FirstOffset:
			return refuse(kerr.InvalidRequest, "the acknowledged offsets must ascend")
		case len(types) != 1 && int64(len(types)-1) != b.LastOffset-b.FirstOffset:
			return refuse(kerr.InvalidRequest, "a batch needs one type of acknowledgement, or one for each offset")
		case slices.Min(types) < ackGap || slices.Max(types) > ackRenew:
			return refuse(kerr.InvalidRequest, "a type of acknowledgement is unknown")
		case slices.Contains(types, ackRenew) && !renews:
			return refuse(kerr.InvalidRequest, "a request that renews locks must set IsRenewAck")
		}
		last = b.LastOffset
	}
	return nil
}

// translate turns Kafka's acknowledgements, which name offsets, into SETTLE items, which name leases. It returns one
// item for each range of offsets with the same lease and type, or errNotAcquired if the member does not hold one of the
// offsets.
func (l *recordLocks) translate(batches []ackBatch) (items []protocol.SettleItem, err error) {
	for _, b := range batches {
		at, end := uint64(b.FirstOffset), uint64(b.LastOffset)+1
		for _, r := range l.overlapping(at, end) {
			for stop := min(r.end, end); r.base <= at && at < stop; {
				kind, n := b.AcknowledgeTypes[0], stop-at
				if len(b.AcknowledgeTypes) > 1 {
					kind, n = b.AcknowledgeTypes[at-uint64(b.FirstOffset)], 1
				}
				item := settleAs[kind]
				item.Lease, item.Base, item.Records = r.lease, at, uint32(n)
				items = appendSettleItem(items, item)
				at += n
			}
		}
		if at < end {
			return nil, errNotAcquired
		}
	}
	return items, nil
}

// appendSettleItem appends item, or extends the last item if the new one continues it with the same verb and lease.
func appendSettleItem(items []protocol.SettleItem, item protocol.SettleItem) []protocol.SettleItem {
	if len(items) > 0 {
		last := &items[len(items)-1]
		if last.Verb == item.Verb && last.Lease == item.Lease && last.Base+uint64(last.Records) == item.Base {
			last.Records += item.Records
			return items
		}
	}
	return append(items, item)
}

// releaseAll makes the records of a closing session available at once.
func (s *shareSession) releaseAll(ctx context.Context) {
	var all []*settlement
	for _, p := range s.partitions {
		st := &settlement{partition: p, generation: p.generation}
		for _, r := range p.locks.ranges {
			st.items = appendSettleItem(st.items, protocol.SettleItem{Verb: protocol.SettleNack, Lease: r.lease,
				Base: r.base, Records: uint32(r.end - r.base), Reason: "the share consumer closed"})
		}
		st.send()
		all = append(all, st)
	}
	s.complete(ctx, all)
}

// send sends the settlement's remaining items to the broker, in chunks, without waiting for the answers. If the
// partition has no subscription at the moment, it sends nothing, and complete tries again once there is one.
func (st *settlement) send() {
	st.sub, st.sent = st.partition.sub, nil
	if st.sub == nil {
		return
	}
	for chunk := range slices.Chunk(st.items, settleChunk) {
		st.sent = append(st.sent, st.sub.StartSettle(chunk))
	}
}

// complete waits until every settlement has an outcome. Items that did not reach the partition's leader are sent again
// after a short pause, which is safe because each names its lease. They fail once the request's time is over or the
// connection is closing.
func (s *shareSession) complete(ctx context.Context, all []*settlement) {
	const pause = 10 * time.Millisecond
	open := slices.Clone(all)
	for {
		open = slices.DeleteFunc(open, func(st *settlement) bool {
			s.collect(ctx, st)
			return len(st.items) == 0
		})
		if len(open) == 0 {
			return
		}
		over := concurrent.Sleep(ctx, pause) != nil || s.conn.waits.Err() != nil
		for _, st := range open {
			if over {
				st.fail(cmp.Or(st.partition.err, context.DeadlineExceeded))
			} else {
				s.resend(st)
			}
		}
	}
}

// resend takes the next step for a settlement whose items must be repeated. It starts a subscription if the partition
// needs one, and sends the items if it has one. It gives up if the queue was created again, or if subscribing has
// failed for good.
func (s *shareSession) resend(st *settlement) {
	p := st.partition
	// answered means that an attempt to subscribe has just ended, so that p.err is its result and not an older error.
	answered := len(p.joining) > 0
	s.adopt(p)
	switch {
	case p.generation != st.generation:
		st.fail(errNotAcquired)
	case answered && p.err != nil && !repeatable(p.err):
		st.fail(p.err)
	case p.due():
		s.startJoin(p)
	default:
		st.send()
	}
}

// repeatable reports whether a request has failed in a way that subscribing again may cure, such as a change of leader.
func repeatable(err error) bool {
	return err != nil && readErrorCode(err) == kerr.NotLeaderForPartition.Code
}

// fail gives up the items that have no outcome yet, and keeps the first error for the client. If an earlier attempt may
// have taken effect, its error is reported instead of err, because that attempt may be what has ended the leases.
func (st *settlement) fail(err error) {
	st.items, st.err = nil, cmp.Or(st.err, st.unknownOutcome, err)
}

// collect waits for the broker's responses to a settlement. It concludes the items that have a final outcome, and
// leaves the others in st.items to be repeated on a new subscription.
func (s *shareSession) collect(ctx context.Context, st *settlement) {
	if len(st.sent) == 0 {
		return
	}
	// The items were sent in chunks. Each item gets the error of its chunk, or its own refusal.
	errs := make([]error, len(st.items))
	for n, sent := range st.sent {
		var reply protocol.SettleReply
		err := sent.Wait(ctx, &reply)
		chunk := errs[n*settleChunk : min((n+1)*settleChunk, len(errs))]
		for i := range chunk {
			chunk[i] = err
		}
		for _, refused := range reply.Refused {
			chunk[refused.Item] = refused.Err()
		}
	}
	p, items := st.partition, st.items
	st.items, st.sent = nil, nil
	for i, err := range errs {
		if !repeatable(err) {
			s.conclude(st, items[i], err)
			continue
		}
		st.items = append(st.items, items[i])
		// This attempt may have taken effect. If the repeat is refused, conclude reports this error instead.
		if kafkaError(err) == kerr.RequestTimedOut {
			st.unknownOutcome = err
		}
		// End the subscription that has failed, unless it was already replaced or only the request's time is over.
		if p.sub == st.sub && ctx.Err() == nil {
			s.disconnect(p, kerr.NotLeaderForPartition)
		}
	}
}

// conclude applies the broker's final answer for one item to the session's record of held locks. A renewed lock starts
// its time again, and a settled or lost one is removed. Nothing changes if the queue was created again meanwhile, since
// the new queue reuses lease numbers.
func (s *shareSession) conclude(st *settlement, item protocol.SettleItem, err error) {
	if err != nil {
		st.err = cmp.Or(st.err, st.unknownOutcome, err)
	}
	locks, end := &st.partition.locks, item.Base+uint64(item.Records)
	switch {
	case st.partition.generation != st.generation:
	case err == nil && item.Verb == protocol.SettleExtend:
		renewed := locks.overlapping(item.Base, end)
		for i := range renewed {
			renewed[i].since = time.Since(s.began)
		}
	case err == nil || errors.Is(err, protocol.LeaseLost):
		// The same request may have acquired a released record again.
		locks.remove(item.Base, end, func(lease uint64) bool { return lease == item.Lease })
	}
}
