package kafka

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file serves the requests of kafka-transactions.sh and of admin clients.

// transactionStates has Kafka's names. A decision is final at once, so no transaction is in one of otherStates.
var (
	transactionStates = [...]string{txn.Empty: "Empty", txn.Open: "Ongoing", txn.Committed: "CompleteCommit", txn.Aborted: "CompleteAbort"}
	otherStates       = []string{"PrepareCommit", "PrepareAbort", "PrepareEpochFence", "Dead"}
)

func transactionState(s txn.State) string {
	if int(s) >= len(transactionStates) {
		return "Unknown"
	}
	return transactionStates[s]
}

// beganMillis returns when the ID's latest transaction began, or -1 if its producer has begun none.
func beganMillis(s *txn.Status) int64 {
	if s.State == txn.Empty || s.Began == 0 {
		return -1
	}
	return time.Unix(0, s.Began).UnixMilli()
}

// listTransactions lists the transactional IDs that match a request's filters. Clients ask every gateway and join the
// lists, so each gateway lists only the IDs that FindCoordinator gives to it.
func (c *conn) listTransactions(ctx context.Context, q *kmsg.ListTransactionsRequest, r *kmsg.ListTransactionsResponse) error {
	for _, state := range q.StateFilters {
		if !slices.Contains(transactionStates[:], state) && !slices.Contains(otherStates, state) {
			r.UnknownStateFilters = append(r.UnknownStateFilters, state)
		}
	}
	wanted, err := transactionFilter(q)
	if err != nil {
		r.ErrorCode = errorCode(err)
		return nil
	}
	up, self := c.nodes()
	// If only open transactions are wanted, the broker can leave out the others itself.
	request := txn.List{OpenOnly: slices.Equal(q.StateFilters, []string{transactionStates[txn.Open]})}
	for more := true; more && err == nil; {
		var page txn.Listing
		err = c.broker.ask(ctx, protocol.OpTxnList, 0, "", &request, &page)
		for _, s := range page.Items {
			// Only the IDs whose coordinator is this gateway are listed.
			if err == nil && up.choose(s.ID, 0) == self && wanted(&s) {
				err = c.request.reserveItems(ctx, 1, len(s.ID))
				r.TransactionStates = append(r.TransactionStates, kmsg.ListTransactionsResponseTransactionState{TransactionalID: s.ID,
					ProducerID: int64(s.Producer.ID), TransactionState: transactionState(s.State)})
			}
		}
		more, request.Coordinator, request.After = page.More, page.Coordinator, page.After
	}
	// A user who is denied has no transactions to list. That is no error.
	if err != nil && !errors.Is(err, protocol.Denied) {
		r.ErrorCode, r.TransactionStates = kerr.CoordinatorLoadInProgress.Code, nil // the only code that Java's client retries
	}
	return nil
}

// transactionFilter returns a function that reports whether a transactional ID matches all filters of a request: state,
// producer, age and pattern. A filter that is not set matches all.
func transactionFilter(q *kmsg.ListTransactionsRequest) (func(*txn.Status) bool, error) {
	var pattern *regexp.Regexp
	if text := q.TransactionalIDPattern; text != nil && *text != "" {
		var err error
		if pattern, err = compilePattern(*text); err != nil {
			return nil, refuse(kerr.InvalidRegularExpression, "%v", err)
		}
	}
	producers, states := setOf(q.ProducerIDFilters), setOf(q.StateFilters)
	now := time.Now().UnixMilli()
	return func(s *txn.Status) bool {
		return (len(states) == 0 || states[transactionState(s.State)]) &&
			(len(producers) == 0 || producers[int64(s.Producer.ID)]) &&
			(q.DurationFilterMillis < 0 || now-beganMillis(s) > q.DurationFilterMillis) &&
			(pattern == nil || pattern.FindString(s.ID) == s.ID)
	}, nil
}

func setOf[T comparable](list []T) map[T]bool {
	set := map[T]bool{}
	for _, item := range list {
		set[item] = true
	}
	return set
}

// describeTransactions describes each named transactional ID once. A cluster that has no transactions yet reports the
// ID as not found.
func (c *conn) describeTransactions(ctx context.Context, q *kmsg.DescribeTransactionsRequest, r *kmsg.DescribeTransactionsResponse) error {
	seen := map[string]bool{} // naming an ID again must not multiply the response
	for _, id := range q.TransactionalIDs {
		if seen[id] {
			continue
		}
		seen[id] = true
		out, err := c.describeTransaction(ctx, id)
		if errors.Is(err, protocol.UnknownTransaction) {
			out.ErrorCode = kerr.TransactionalIDNotFound.Code
		} else if err != nil {
			out.ErrorCode, out.Topics = transactionError(err).Code, nil
		}
		r.TransactionStates = append(r.TransactionStates, out)
	}
	return nil
}

// describeTransaction returns the state of a transactional ID, with its partitions grouped by topic. The broker sends
// the partitions in pages.
func (c *conn) describeTransaction(ctx context.Context, id string) (out kmsg.DescribeTransactionsResponseTransactionState, err error) {
	out.TransactionalID = id
	topics := map[string]int{} // positions in out.Topics
	for next := (txn.Describe{}); ; {
		var page txn.Description
		if err := c.broker.coordinate(ctx, protocol.OpTxnDescribe, id, &next, &page); err != nil {
			return out, err
		}
		s := &page.Status
		out.State, out.TimeoutMillis, out.StartTimestamp = transactionState(s.State), int32(s.Timeout.Milliseconds()), beganMillis(s)
		out.ProducerID, out.ProducerEpoch = int64(s.Producer.ID), int16(s.Producer.Epoch)
		for _, p := range page.Partitions {
			if err := c.request.reserveItems(ctx, 1, len(p.Topic)); err != nil {
				return out, err
			}
			if _, known := topics[p.Topic]; !known {
				topics[p.Topic] = len(out.Topics)
				out.Topics = append(out.Topics, kmsg.DescribeTransactionsResponseTransactionStateTopic{Topic: p.Topic})
			}
			t := &out.Topics[topics[p.Topic]]
			t.Partitions = append(t.Partitions, int32(p.Number))
		}
		if next.Skip = page.Next; next.Skip == 0 {
			return out, nil
		}
	}
}

// eachProducer calls visit for the producers that a partition knows, or for those with an open transaction.
func (b *broker) eachProducer(ctx context.Context, name partitionName, openOnly bool, visit func(*txn.ProducerState) error) error {
	if err := checkTopic(name.topic); err != nil {
		return err
	}
	if name.partition < 0 {
		return protocol.UnknownPartition
	}
	for next := (txn.ListProducers{Partition: uint32(name.partition), OpenOnly: openOnly}); ; {
		var page txn.Producers
		if err := b.ask(ctx, protocol.OpProducerList, 0, name.topic, &next, &page); err != nil {
			return err
		}
		for i := range page.Items {
			if err := visit(&page.Items[i]); err != nil {
				return err
			}
		}
		if next.From = page.Next; next.From == 0 {
			return nil
		}
	}
}

// describeProducers lists the producers that each named partition knows, with the start of their open transactions.
func (c *conn) describeProducers(ctx context.Context, q *kmsg.DescribeProducersRequest, r *kmsg.DescribeProducersResponse) error {
	seen := map[partitionName]bool{} // naming a partition again must not multiply the response
	for _, t := range q.Topics {
		topic := kmsg.DescribeProducersResponseTopic{Topic: t.Topic}
		for _, n := range t.Partitions {
			name, out := partitionName{t.Topic, n}, kmsg.DescribeProducersResponseTopicPartition{Partition: n}
			if seen[name] {
				continue
			}
			seen[name] = true
			err := c.broker.eachProducer(ctx, name, false, func(p *txn.ProducerState) error {
				out.ActiveProducers = append(out.ActiveProducers, activeProducer(p))
				return c.request.reserveItems(ctx, 1, 0)
			})
			if err != nil {
				out.ErrorCode, out.ErrorMessage, out.ActiveProducers = readErrorCode(err), errorMessage(err), nil
			}
			topic.Partitions = append(topic.Partitions, out)
		}
		r.Topics = append(r.Topics, topic)
	}
	return nil
}

// activeProducer converts a producer's state in a partition to its entry in DescribeProducers. Kafka wants the last
// sequence number rather than the next, in 31 bits, and -1 for values that are absent.
func activeProducer(p *txn.ProducerState) kmsg.DescribeProducersResponseTopicPartitionActiveProducer {
	out := kmsg.DescribeProducersResponseTopicPartitionActiveProducer{ProducerID: int64(p.Producer.ID), ProducerEpoch: int32(p.Producer.Epoch),
		LastSequence: -1, LastTimestamp: time.Unix(0, max(p.LastUse, p.Began)).UnixMilli(), CoordinatorEpoch: -1,
		CurrentTxnStartOffset: int64(p.First)} // txn.NoMessage is -1
	if p.NextSequence != 0 {
		out.LastSequence = int32((p.NextSequence - 1) % topBit)
	}
	return out
}

// writeTxnMarkers serves WriteTxnMarkers, with which an operator ends a hanging transaction that keeps consumers of a
// partition from advancing. Each named partition is handled by forceEnd and gets its own error code.
func (c *conn) writeTxnMarkers(ctx context.Context, q *kmsg.WriteTxnMarkersRequest, r *kmsg.WriteTxnMarkersResponse) error {
	for _, m := range q.Markers {
		marker := kmsg.WriteTxnMarkersResponseMarker{ProducerID: m.ProducerID}
		for _, t := range m.Topics {
			topic := kmsg.WriteTxnMarkersResponseMarkerTopic{Topic: t.Topic}
			for _, n := range t.Partitions {
				err := c.broker.forceEnd(ctx, partitionName{t.Topic, n}, txnProducer(m.ProducerID, m.ProducerEpoch), m.Committed)
				topic.Partitions = append(topic.Partitions, kmsg.WriteTxnMarkersResponseMarkerTopicPartition{Partition: n, ErrorCode: c.markerCode(t.Topic, err)})
			}
			marker.Topics = append(marker.Topics, topic)
		}
		r.Markers = append(r.Markers, marker)
	}
	return nil
}

// forceEnd ends a producer's open transaction in a partition, for an operator. If the coordinator still has the
// transaction open, it is ended as a whole, because the producer could otherwise commit the rest. If the producer has
// none open there, nothing is left to do.
func (b *broker) forceEnd(ctx context.Context, name partitionName, producer txn.Producer, commit bool) error {
	var open *txn.ProducerState
	// ifNotOpen is the result if the producer has no open transaction here: nil, or an error if another epoch of it has
	// one.
	var ifNotOpen error
	err := b.eachProducer(ctx, name, true, func(p *txn.ProducerState) error {
		if p.Producer == producer {
			open = p
		} else if p.Producer.ID == producer.ID {
			ifNotOpen = refuse(kerr.InvalidProducerEpoch, "the producer's open transaction has the epoch %d", p.Producer.Epoch)
		}
		return nil
	})
	switch {
	case err != nil:
		return err
	case open == nil:
		return ifNotOpen
	case open.ID == "":
		// The broker withholds the ID from such a user, and the coordinator cannot be found without it.
		return &protocol.Error{Code: protocol.Denied, Detail: "the user may not describe the transactional ID"}
	}
	var d txn.Description
	if err := b.coordinate(ctx, protocol.OpTxnDescribe, open.ID, &txn.Describe{}, &d); err != nil && !errors.Is(err, protocol.UnknownTransaction) {
		return err
	}
	// By default only this partition is told, because the coordinator no longer has the transaction open.
	m := txn.Force{Partition: name.inTransaction(), Producer: producer, Commit: commit}
	if d.Status.State == txn.Open && d.Status.Producer == producer {
		m = txn.Force{Serial: d.Status.Serial, Commit: commit}
	}
	return b.coordinate(ctx, protocol.OpTxnForce, open.ID, &m, nil)
}

// markerCode converts an error of forceEnd to the code that clients expect from WriteTxnMarkers, a request that Kafka
// serves at a partition's leader and authorizes on the cluster. The response has no room for a message, so the reason
// of a refusal is logged.
func (c *conn) markerCode(topic string, err error) int16 {
	switch code := transactionError(err); code {
	case nil:
		return 0
	case kerr.NotCoordinator: // clients send the request to the partition's leader
		return kerr.NotLeaderForPartition.Code
	default:
		c.warn("refused to end a Kafka transaction", "topic", topic, err)
		if code == kerr.TransactionalIDAuthorizationFailed {
			return kerr.ClusterAuthorizationFailed.Code
		}
		return code.Code
	}
}
