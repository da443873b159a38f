package kafka

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file translates the requests that a producer sends to its transaction coordinator. The broker has all state, so any
// gateway serves any of them. The gateway repeats none: a repeat could arrive after the client has begun its next
// transaction.

const (
	// The level of the feature at which each transaction has its own epoch, and partitions are added implicitly (KIP-890).
	transactionFeature = "transaction.version"
	transactionVersion = 2

	// A client says by the version of a request that it follows that protocol.
	produceAddsVersion   = 12
	offsetsAddVersion    = 5
	endRaisesVersion     = 5
	initFencedVersion    = 4 // from which InitProducerId knows PRODUCER_FENCED
	requestFencedVersion = 2 // the same for AddPartitionsToTxn, AddOffsetsToTxn and EndTxn

	// produceAbortableVersion is the version from which Produce knows TRANSACTION_ABORTABLE.
	produceAbortableVersion = 11
	offsetsAbortableVersion = 4 // the same for TxnOffsetCommit

	// javaClient is the software that Apache Kafka's own client names in ApiVersions.
	javaClient = "apache-kafka-java"
)

var errAbandoned = refuse(kerr.NotCoordinator, "the client has closed its connection, or the gateway is stopping")

// transactionError returns Kafka's error for the failure of a request to a transaction coordinator; nil for nil. Every
// failure that may have had an effect is retriable.
func transactionError(err error) *kerr.Error {
	if own, ok := errors.AsType[*kerr.Error](err); ok || err == nil {
		return own
	}
	e := protocol.AsError(err)
	switch e.Setting {
	case txn.WrongProducer:
		return kerr.InvalidProducerIDMapping
	case txn.InvalidTimeout:
		return kerr.InvalidTransactionTimeout
	}
	switch e.Code {
	case protocol.Fenced, protocol.TransactionAborted: // Kafka also fences a producer whose transaction has timed out
		return kerr.InvalidProducerEpoch
	case protocol.UnknownTransaction:
		return kerr.InvalidProducerIDMapping
	case protocol.TransactionState:
		return kerr.InvalidTxnState
	case protocol.Denied, protocol.Unauthenticated:
		return kerr.TransactionalIDAuthorizationFailed
	case protocol.UnknownTopic, protocol.UnknownPartition:
		return kerr.UnknownTopicOrPartition
	case protocol.BadName, protocol.BadRequest:
		return kerr.InvalidRequest
	case protocol.TooLarge, protocol.Quota:
		return kerr.PolicyViolation
	}
	return kerr.NotCoordinator // see groupCode
}

// transactionCode returns the code of transactionError. The responses have no room for a text, so it logs the reason of
// a refusal, and that of a failure that may last. knowsFenced says that the response's version has PRODUCER_FENCED.
func (c *conn) transactionCode(id string, err error, knowsFenced bool) int16 {
	code := transactionError(err)
	if code == nil {
		return 0
	}
	if !code.Retriable || needsOperator(err) {
		c.warn("refused a request of a Kafka transaction", "transactional_id", id, err)
	}
	invalidID := id != "" && txn.ValidID(id) != nil
	switch {
	case code == kerr.InvalidProducerEpoch && knowsFenced:
		return kerr.ProducerFenced.Code
	case invalidID && !c.java: // other clients would repeat the request for ever
		return kerr.TransactionalIDAuthorizationFailed.Code
	}
	return code.Code
}

// needsOperator reports whether a retriable failure may last until an operator acts, as with a full disk. The client
// would repeat its request silently, so the gateway logs the reason.
func needsOperator(err error) bool {
	_, own := errors.AsType[*kerr.Error](err)
	return !own && (!transient(err) || errors.Is(err, protocol.Throttled))
}

// checkClientWaits runs ask, a request to the broker that changes nothing, and returns an error if the client turns out
// to have closed its connection.
//
// A client does that when it gives up on a stalled gateway, and repeats its request through another. The stalled
// gateway must then drop the request, unless an epoch keeps it out of the client's later transactions. The round trip
// to the broker gives the gateway time to read the end of the connection.
func (c *conn) checkClientWaits(ask func() error) error {
	present, stop := c.watchClient()
	defer stop()
	if err := ask(); err != nil {
		return err
	}
	if present.Err() != nil {
		return errAbandoned
	}
	return nil
}

// checkWriterWaits checks that the user may use the transactional ID, and that the client is still connected once the
// broker has answered. Handlers call it before a change, so that a request that its client has abandoned cannot affect
// a later transaction (see checkClientWaits).
func (c *conn) checkWriterWaits(ctx context.Context, id string) error {
	return c.checkClientWaits(func() error { return c.broker.checkWriter(ctx, id) })
}

// txnProducer converts the producer ID and epoch of a request. A negative ID becomes one that no transactional ID has.
func txnProducer(id int64, epoch int16) txn.Producer {
	return txn.Producer{ID: uint64(id), Epoch: uint16(epoch)}
}

func (n partitionName) inTransaction() txn.Partition {
	return txn.Partition{Topic: n.topic, Number: uint32(n.partition)}
}

// coordinate sends a request about a transactional ID. into may be nil.
func (b *broker) coordinate(ctx context.Context, op protocol.Opcode, id string, m native.Message, into reply) error {
	if err := txn.ValidID(id); err != nil {
		return err
	}
	return b.ask(ctx, op, 0, id, m, into)
}

// refuseTransactions returns an error if the ID is invalid, or the user may not describe it. Only the response to
// FindCoordinator has room for the reason.
func (c *conn) refuseTransactions(ctx context.Context, id string) error {
	if !c.namedSoftware { // KafkaJS discards an error here, but reports that of InitProducerId
		return nil
	}
	err := c.broker.coordinate(ctx, protocol.OpPreflight, id, rpc.PreflightOf(protocol.OpTxnDescribe, 0, nil), nil)
	if err == nil || transactionError(err).Retriable { // InitProducerId meets the same failure
		return nil
	}
	return refuse(kerr.TypedErrorForCode(c.transactionCode(id, err, false)), "%v", err)
}

// checkWriter returns an error unless the user may use a transactional ID.
func (b *broker) checkWriter(ctx context.Context, id string) error {
	return b.coordinate(ctx, protocol.OpPreflight, id, rpc.PreflightOf(protocol.OpTxnEnd, 0, nil), nil)
}

// checkOpen returns an error unless the producer holds the ID, and has an open transaction.
func (b *broker) checkOpen(ctx context.Context, id string, producer txn.Producer) error {
	return b.coordinate(ctx, protocol.OpTxnAdd, id, &txn.Add{Producer: producer, Verify: true}, nil)
}

// addPartitions sends TXN_ADD with any number of partitions.
func (b *broker) addPartitions(ctx context.Context, id string, m txn.Add) error {
	for chunk := range slices.Chunk(m.Partitions, txn.MaxItems) {
		m.Partitions = chunk
		if err := b.coordinate(ctx, protocol.OpTxnAdd, id, &m, nil); err != nil {
			return err
		}
	}
	return nil
}

// initTransactions serves InitProducerId for a transactional ID. The broker answers with a new epoch, which fences
// earlier producers of the ID. A producer that is only recovering from an error names its current ID and epoch.
func (c *conn) initTransactions(ctx context.Context, q *kmsg.InitProducerIDRequest, r *kmsg.InitProducerIDResponse) {
	id := *q.TransactionalID
	m := txn.Init{Timeout: time.Duration(q.TransactionTimeoutMillis) * time.Millisecond}
	continues := q.ProducerID != -1 // KIP-360
	if continues {
		m.Producer = txnProducer(q.ProducerID, q.ProducerEpoch)
	}
	var next txn.Producer
	err := txn.CheckTimeout(m.Timeout)
	switch {
	case err != nil:
	// The ID and the epoch must be given together. The ID 0 is refused, because the broker would take it for a new
	// process.
	case continues != (q.ProducerEpoch != -1), q.ProducerID == 0:
		err = refuse(kerr.InvalidRequest, "producer %d with epoch %d is invalid", q.ProducerID, q.ProducerEpoch)
	default:
		err = c.checkWriterWaits(ctx, id) // a late request would fence its own producer
	}
	if err == nil {
		err = c.broker.coordinate(ctx, protocol.OpTxnInit, id, &m, &next)
	}
	if errors.Is(err, protocol.Fenced) { // here Kafka does not tell a wrong producer ID from a wrong epoch
		err = refuse(kerr.InvalidProducerEpoch, "%v", err)
	}
	r.ProducerID, r.ProducerEpoch = int64(next.ID), int16(next.Epoch)
	if err != nil {
		r.ErrorCode, r.ProducerID, r.ProducerEpoch = c.transactionCode(id, err, q.Version >= initFencedVersion), -1, -1
	}
}

// addPartitionsToTxn adds partitions to a producer's transaction. The broker gives one error for the whole request. If
// that is about a topic, each topic is checked on its own to find which, and the other partitions get
// OPERATION_NOT_ATTEMPTED.
func (c *conn) addPartitionsToTxn(ctx context.Context, q *kmsg.AddPartitionsToTxnRequest, r *kmsg.AddPartitionsToTxnResponse) error {
	id, m := q.TransactionalID, txn.Add{Producer: txnProducer(q.ProducerID, q.ProducerEpoch)}
	err := c.checkWriterWaits(ctx, id)
	mayWrite := err == nil
	for _, t := range q.Topics {
		if mayWrite && checkTopic(t.Topic) != nil {
			err = protocol.UnknownTopic
		}
		for _, n := range t.Partitions {
			m.Partitions = append(m.Partitions, partitionName{t.Topic, n}.inTransaction())
		}
	}
	if err == nil {
		err = c.broker.addPartitions(ctx, id, m)
	}
	// Clients report or refresh the topics that have their own error, so those must be told from the others.
	blamesTopic := mayWrite && (transactionError(err) == kerr.UnknownTopicOrPartition || errors.Is(err, protocol.Denied))
	for _, t := range q.Topics {
		var partitions uint32
		failed := err
		if blamesTopic {
			partitions, failed = c.broker.writablePartitions(ctx, id, t.Topic)
		}
		out := kmsg.AddPartitionsToTxnResponseTopic{Topic: t.Topic}
		for _, n := range t.Partitions {
			failed := failed
			if blamesTopic && failed == nil && uint32(n) >= partitions {
				failed = kerr.UnknownTopicOrPartition
			}
			out.Partitions = append(out.Partitions, kmsg.AddPartitionsToTxnResponseTopicPartition{Partition: n,
				ErrorCode: c.transactionCode(id, failed, q.Version >= requestFencedVersion)})
		}
		r.Topics = append(r.Topics, out)
	}
	if blamesTopic {
		markNotAttempted(r.Topics)
	}
	return nil
}

// writablePartitions returns the number of partitions of a topic, if the user may add them to a transaction.
func (b *broker) writablePartitions(ctx context.Context, id, topic string) (uint32, error) {
	if checkTopic(topic) != nil {
		return 0, kerr.UnknownTopicOrPartition
	}
	add := &txn.Add{Partitions: []txn.Partition{{Topic: topic}}}
	err := b.coordinate(ctx, protocol.OpPreflight, id, rpc.PreflightOf(protocol.OpTxnAdd, 0, add), nil)
	if errors.Is(err, protocol.Denied) {
		return 0, refuse(kerr.TopicAuthorizationFailed, "%v", err)
	} else if err != nil {
		return 0, err
	}
	opened, err := b.Probe(ctx, topic, false)
	return opened.Partitions, err
}

// markNotAttempted completes the response to an AddPartitionsToTxn that was refused because of a topic. The partitions
// without an error of their own get OPERATION_NOT_ATTEMPTED, since none was added. If no partition has an error, the
// cause has gone in the meantime, and all get NOT_COORDINATOR so that the client repeats the request.
func markNotAttempted(topics []kmsg.AddPartitionsToTxnResponseTopic) {
	code := kerr.NotCoordinator.Code
	for _, t := range topics {
		if slices.ContainsFunc(t.Partitions, func(p kmsg.AddPartitionsToTxnResponseTopicPartition) bool { return p.ErrorCode != 0 }) {
			code = kerr.OperationNotAttempted.Code
		}
	}
	for _, t := range topics {
		for i := range t.Partitions {
			t.Partitions[i].ErrorCode = cmp.Or(t.Partitions[i].ErrorCode, code)
		}
	}
}

// addOffsetsToTxn only opens the transaction. Offsets are stored in their topics' partitions, which TxnOffsetCommit adds.
func (c *conn) addOffsetsToTxn(ctx context.Context, q *kmsg.AddOffsetsToTxnRequest, r *kmsg.AddOffsetsToTxnResponse) error {
	err := c.checkWriterWaits(ctx, q.TransactionalID)
	if err == nil {
		err = c.checkGroupRight(ctx, q.Group)
	}
	if err == nil {
		err = c.broker.coordinate(ctx, protocol.OpTxnAdd, q.TransactionalID, &txn.Add{Producer: txnProducer(q.ProducerID, q.ProducerEpoch)}, nil)
	}
	r.ErrorCode = c.transactionCode(q.TransactionalID, err, q.Version >= requestFencedVersion)
	return nil
}

// checkGroupRight returns an error unless the user may commit the offsets of a group.
func (c *conn) checkGroupRight(ctx context.Context, group string) error {
	if err := checkGroup(group); err != nil || c.user == "" {
		return err
	}
	err := c.broker.mayJoin(ctx, group)
	if errors.Is(err, protocol.Denied) {
		return refuse(kerr.GroupAuthorizationFailed, "%v", err)
	}
	return err
}

// endTxn commits or aborts a transaction. From endRaisesVersion on, that also raises the epoch, so a late copy of the
// request cannot end the next transaction. An older request is bound to the current transaction by its serial instead.
func (c *conn) endTxn(ctx context.Context, q *kmsg.EndTxnRequest, r *kmsg.EndTxnResponse) error {
	id := q.TransactionalID
	m := txn.EndRequest{Producer: txnProducer(q.ProducerID, q.ProducerEpoch), Commit: q.Commit, RaiseEpoch: q.Version >= endRaisesVersion}
	var err error
	if !m.RaiseEpoch {
		err = c.checkClientWaits(func() (err error) {
			m.Serial, err = c.broker.latestSerial(ctx, id)
			return err
		})
	}
	var next txn.Producer
	if err == nil {
		err = c.broker.coordinate(ctx, protocol.OpTxnEnd, id, &m, &next)
	}
	r.ProducerID, r.ProducerEpoch = int64(next.ID), int16(next.Epoch)
	if err != nil {
		r.ErrorCode, r.ProducerID, r.ProducerEpoch = c.transactionCode(id, err, q.Version >= requestFencedVersion), -1, -1
	}
	return nil
}

// latestSerial returns the serial that binds a TXN_END to the ID's latest transaction. The request can still be on its way
// after its timeout, and would otherwise end whichever transaction of the epoch is open then.
func (b *broker) latestSerial(ctx context.Context, id string) (uint64, error) {
	const noTransaction = math.MaxUint64 // 0 would match any
	var d txn.Description
	err := b.coordinate(ctx, protocol.OpTxnDescribe, id, &txn.Describe{Skip: math.MaxUint32}, &d)
	return cmp.Or(d.Status.Serial, noTransaction), err
}
