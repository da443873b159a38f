package kafka

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// recordLimitMode is the higher of the two acquire modes. The other, batch_optimized, allows a response to exceed
// MaxRecords up to the end of a batch. The gateway builds its own batches, so it keeps the limit in both.
const recordLimitMode = 1

// shareFetch serves ShareFetch. It ends the session if the client closes it or the gateway has no memory for it.
func (c *conn) shareFetch(ctx context.Context, q *kmsg.ShareFetchRequest, r *kmsg.ShareFetchResponse) error {
	err := c.serveShareFetch(ctx, q, r)
	r.ErrorCode, r.ErrorMessage = errorCode(err), errorMessage(err)
	if err == errShareMemory || err == nil && q.ShareSessionEpoch == closingEpoch {
		c.dropShareSession()
	}
	if err == errShareMemory { // clients try again at once
		_ = concurrent.Sleep(c.waits, min(time.Duration(q.MaxWaitMillis)*time.Millisecond, maxShareWait)) // a shorter pause is harmless
	}
	return nil
}

// serveShareFetch sends the acknowledgements and the request for records together, so that both take one round trip
// to the broker and one flush.
func (c *conn) serveShareFetch(ctx context.Context, q *kmsg.ShareFetchRequest, r *kmsg.ShareFetchResponse) error {
	if err := checkShareFetch(q); err != nil {
		return err
	}
	s, err := c.enterShareSession(q.GroupID, q.MemberID, q.ShareSessionEpoch)
	if err != nil {
		return err
	}
	defer s.leave()
	if err := s.update(q); err != nil {
		return err
	}
	s.review(ctx)
	var acks []*settlement
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			acks = append(acks, s.acknowledge(sharePartitionID{t.TopicID, p.Partition}, p.AcknowledgementBatches, q.IsRenewAck))
		}
	}
	records := int(q.MaxRecords)
	// The last request of a session only acknowledges, and then releases what the member still holds.
	if q.ShareSessionEpoch == closingEpoch {
		records = 0
	}
	// There is no memory for even one record. The acknowledgements free some, so they are completed first.
	if records > 0 && !s.reserve(1) {
		s.complete(ctx, acks)
	}
	a := s.acquire(ctx, records, int(q.MaxBytes), time.Duration(q.MaxWaitMillis)*time.Millisecond)
	r.AcquisitionLockTimeoutMillis = s.lockMillis()
	// The locks of the new records are already running, so the wait for the acknowledgements is limited to a quarter of
	// the lock time, but at least a second.
	if a.taken > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, max(time.Second, time.Duration(s.lockMillis())*time.Millisecond/4))
		defer cancel()
	}
	s.complete(ctx, acks)
	if q.ShareSessionEpoch == closingEpoch {
		s.releaseAll(ctx)
	}
	// The waits above may have outlasted the locks of the new records.
	a.dropEnded()
	a.respond(r, acks)
	return nil
}

// checkShareFetch refuses an unknown acquire mode, a renewal that also asks for records, and acknowledgements in the
// request that opens a session.
func checkShareFetch(q *kmsg.ShareFetchRequest) error {
	if q.ShareAcquireMode < 0 || q.ShareAcquireMode > recordLimitMode {
		return refuse(kerr.InvalidRequest, "the acquire mode %d is unknown", q.ShareAcquireMode)
	}
	if q.IsRenewAck && q.MaxBytes|q.MinBytes|q.MaxRecords|q.MaxWaitMillis != 0 {
		return refuse(kerr.InvalidRequest, "a ShareFetch that renews locks must not ask for records or wait")
	}
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			if q.ShareSessionEpoch == openingEpoch && len(p.AcknowledgementBatches) > 0 {
				return refuse(kerr.InvalidRequest, "the first request of a share session must not acknowledge records")
			}
		}
	}
	return nil
}

// update applies a request's changes to the set of partitions that the session fetches from. A request names only the
// partitions to add and to forget, except the opening one, which starts a new set.
func (s *shareSession) update(q *kmsg.ShareFetchRequest) error {
	if q.ShareSessionEpoch == openingEpoch { // the member keeps its locks, as in Kafka
		for _, p := range s.partitions {
			p.wanted = false
		}
	}
	for _, t := range q.Topics {
		for _, p := range t.Partitions {
			if err := s.add(sharePartitionID{t.TopicID, p.Partition}); err != nil {
				return err
			}
		}
	}
	for _, t := range q.ForgottenTopicsData {
		for _, number := range t.Partitions {
			if p := s.partitions[sharePartitionID{t.TopicID, number}]; p != nil {
				p.wanted = false
			}
		}
	}
	return nil
}

// respond fills in the response. It lists the partitions that the request names, with the outcome of their
// acknowledgements, and other partitions only if they have records or an error.
func (a *acquisition) respond(r *kmsg.ShareFetchResponse, acks []*settlement) {
	named := map[*sharePartition]error{}
	for _, ack := range acks {
		named[ack.partition] = cmp.Or(named[ack.partition], ack.err)
	}
	for _, t := range a.topics {
		out := kmsg.ShareFetchResponseTopic{TopicID: t.id}
		for _, p := range t.partitions {
			ackErr, isNamed := named[p]
			res := kmsg.ShareFetchResponseTopicPartition{Partition: p.id.number, Records: []byte{}}
			res.CurrentLeader.LeaderID, res.CurrentLeader.LeaderEpoch = -1, -1
			res.AcknowledgeErrorCode, res.AcknowledgeErrorMessage = acknowledgeErrorCode(ackErr), errorMessage(ackErr)
			switch got := a.results[p]; {
			case got != nil && len(got.batches) > 0:
				a.fill(&res, got.batches)
			case got != nil && got.err != nil:
				res.ErrorCode, res.ErrorMessage = shareFetchErrorCode(got.err), errorMessage(got.err)
			// Report the partition's error, unless it only lacks a leader. The gateway finds a new leader itself.
			case p.wanted && p.err != nil && !leaderless(p.err):
				res.ErrorCode, res.ErrorMessage = shareFetchErrorCode(p.err), errorMessage(p.err)
			case !isNamed:
				continue
			}
			out.Partitions = append(out.Partitions, res)
			a.request.responseSize += 2 * encodedItemSize
		}
		if len(out.Partitions) > 0 {
			r.Topics = append(r.Topics, out)
		}
	}
}

// shareFetchErrorCode returns one of the few codes that Java's share consumer expects for a partition.
func shareFetchErrorCode(err error) int16 {
	if errors.Is(err, protocol.UnknownSubscription) { // the next heartbeat creates the queue
		return kerr.UnknownTopicOrPartition.Code
	}
	switch code := readErrorCode(err); code {
	case kerr.NotLeaderForPartition.Code, kerr.UnknownTopicOrPartition.Code, kerr.UnknownTopicID.Code,
		kerr.TopicAuthorizationFailed.Code, kerr.KafkaStorageError.Code, kerr.CorruptMessage.Code:
		return code
	}
	return kerr.UnknownServerError.Code
}
