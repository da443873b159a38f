package server

import (
	"context"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Bounds on the transactions that are being received or have not been answered, in bytes.
const (
	maxConnTransactions = 32 << 20
	maxAllTransactions  = 256 << 20 // less under a low memory limit
	// transactionOverhead is charged per transaction, so that the bounds also limit goroutines.
	transactionOverhead = 16 << 10
)

// connTransactions is the state of a connection's TRANSACT requests.
type connTransactions struct {
	// owned by the reader
	parts   []byte // the received part of the current request; its capacity is the request's size
	refused error  // why the current request's earlier parts were dropped

	charged atomic.Int64
}

// chargeTransaction counts a transaction of that size against the memory limits of the connection and of the server,
// and refuses it if it exceeds one. Otherwise the caller must later call refundTransaction. A user who may write to no
// topic can only be settling jobs with their results, and gets half of the server's limit.
func (c *conn) chargeTransaction(size int) error {
	n := int64(size + transactionOverhead)
	// A transaction may settle jobs, so it gets the same access to scarce memory as a delivery.
	if !c.InProcess() && !c.server.memory.FitsDelivery(n) {
		return c.server.memory.Refuse()
	}
	own, all := c.txns.charged.Add(n), c.server.txnBytes.Add(n)
	limit := c.server.allTransactions
	if c.gate != nil && !c.gate.View().Some(access.ResourceTopic, protocol.RightWrite) {
		limit /= 2 // so that results leave room for the transactions of publishers
	}
	if own <= maxConnTransactions && all <= limit {
		return nil
	}
	c.refundTransaction(size)
	if own > maxConnTransactions {
		return &protocol.Error{Code: protocol.Throttled, Detail: "bytes of the connection's unanswered transactions", Actual: uint64(own), Limit: maxConnTransactions, Setting: "transaction_inflight"}
	}
	return &protocol.Error{Code: protocol.Throttled, Detail: "bytes of all unanswered transactions", Actual: uint64(all), Limit: uint64(limit), Setting: "transaction_inflight_broker"}
}

// refundTransaction returns what chargeTransaction has counted for a request of that size.
func (c *conn) refundTransaction(size int) {
	c.txns.charged.Add(-int64(size + transactionOverhead))
	c.server.txnBytes.Add(-int64(size + transactionOverhead))
}

// dropParts discards the received parts of an incomplete TRANSACT request, and refunds the memory that was charged for
// it.
func (c *conn) dropParts() {
	if x := &c.txns; x.parts != nil {
		c.refundTransaction(cap(x.parts))
		x.parts = nil
	}
}

// addPart adds one part of a TRANSACT request, and returns the whole request after the last part. The caller must then
// refund its charge. The first part reserves the memory for all of them. After a refusal, the remaining parts get the
// same error.
func (c *conn) addPart(m *txn.Part) (whole []byte, err error) {
	x := &c.txns
	if m.Position == 0 {
		c.dropParts()
		x.refused = nil
		// Only the highest limit is checked here. Decoding applies the lower one of transactions without a flow.
		if m.Total > txn.MaxFlowBytes {
			x.refused = txn.CheckSize(int(m.Total))
		} else {
			x.refused = c.chargeTransaction(int(m.Total))
		}
		if x.refused == nil {
			x.parts = make([]byte, 0, m.Total)
		}
	}
	continues := x.parts != nil && int(m.Total) == cap(x.parts) && int(m.Position) == len(x.parts)
	fits := len(m.Data) <= cap(x.parts)-len(x.parts)
	if x.refused == nil && !(continues && fits) {
		c.dropParts()
		x.refused = &protocol.Error{Code: protocol.BadRequest, Detail: "the part does not continue the transaction that is being received"}
	}
	if x.refused != nil {
		return nil, x.refused
	}
	x.parts = append(x.parts, m.Data...)
	if m.Last() {
		whole, x.parts = x.parts, nil
	}
	return whole, nil
}

// doTransact serves TRANSACT, which publishes messages and settles an input atomically. A large request arrives in
// parts, which it collects. After the last part it checks the user's rights, and runs the transaction on another
// goroutine, so that the transactions of a connection share flushes. Refusals are also noted for the diagnosis of the
// queue and the topics involved.
func doTransact(c *conn, r *request) (message, error) {
	var part txn.Part
	if err := part.Decode(r.args); err != nil {
		return nil, err
	}
	whole, err := c.addPart(&part)
	if err != nil && part.Position == 0 {
		c.noteRefusedSettlement(string(r.key), txn.AckedQueue(part.Data), err)
	}
	// More parts follow, or this one was refused.
	if whole == nil {
		return nil, err
	}
	// The request is complete. Decode it, and check the rights and the keys.
	topic, m := string(r.key), new(txn.Request)
	err = c.admitTransaction(topic, m, whole)
	if err != nil {
		if len(m.Input.Acks) > 0 {
			c.noteRefusedSettlement(topic, m.Input.Name, err, txn.TargetTopics(m.Outputs)...)
		}
		c.noteRefusedTransaction(m, err)
		c.refundTransaction(len(whole))
		return nil, err
	}
	r.async = true
	answer := request{opcode: r.opcode, correlation: r.correlation}
	// The transaction counts as unanswered, for backpressure and so that a drain waits for it.
	o := &c.out
	o.mu.Lock()
	o.unacked++
	o.mu.Unlock()
	c.writers.Go(func() {
		ctx, cancel := context.WithTimeout(c.server.lifetime, maxWait)
		defer cancel()
		err := c.server.broker.Transact(ctx, topic, m, whole)
		c.refundTransaction(len(whole))
		if err == nil {
			c.session().AuditTransaction(topic, m, c.peer)
			err = c.respond(&answer, nil)
		} else {
			// The refused settlement is noted here too, because the request may not have reached the leader.
			if len(m.Input.Acks) > 0 {
				c.server.service.Monitor.NoteRefusedSettlement(topic, m.Input.Name, code.Of(err), append(txn.TargetTopics(m.Outputs), topic)...)
			}
			c.noteRefusedTransaction(m, err)
		}
		o.mu.Lock()
		defer o.mu.Unlock()
		if err != nil {
			c.server.counts.refusedRequests.Add(1)
			o.putError(answer.opcode, answer.correlation, code.Of(err))
		}
		o.unacked--
		o.room.Signal()
		c.startWriteLoop()
	})
	return nil, nil
}

// noteRefusedSettlement records a transaction that was not admitted, for the diagnosis of the queue whose jobs it acks.
// Only a user who may work on that queue can change its diagnosis.
func (c *conn) noteRefusedSettlement(topic, queue string, err error, targets ...string) {
	mayRead := func(on access.Resource, name string) bool {
		return c.gate == nil || c.gate.View().Allows(on, name, protocol.RightRead)
	}
	if mayRead(access.ResourceTopic, topic) && mayRead(access.ResourceGroup, queue) {
		c.server.service.Monitor.NoteRefusedSettlement(topic, queue, code.Of(err), append(targets, topic)...)
	}
}

// noteRefusedTransaction records a refused transaction as one refused publish in the diagnosis of each target topic.
// Only errors that a publish could also get are recorded; the others concern the transaction's input. The error's text
// is left out, because it may describe a topic that the reader of the diagnosis must not see.
func (c *conn) noteRefusedTransaction(m *txn.Request, err error) {
	why := &protocol.Error{Code: code.Of(err).Code, Detail: "in a transaction"}
	if setting := activity.SettingOf(code.Of(err)); setting != "" {
		why.Detail += " (" + setting + ")"
	}
	switch why.Code {
	case protocol.Denied, protocol.TooLarge, protocol.Throttled, protocol.Quota, protocol.SchemaViolation, protocol.NoSpace:
		for i := range m.Outputs {
			c.server.service.Monitor.NoteRefusal(m.Outputs[i].Target.Topic, 1, why)
		}
	}
}

// admitTransaction decodes a request into m, and applies the user's rights and quotas. The user must be allowed to read
// the input that the transaction settles, and to write to every topic that it publishes to.
func (c *conn) admitTransaction(topic string, m *txn.Request, encoded []byte) error {
	records, err := m.Decode(topic, encoded)
	if err != nil {
		return err
	}
	// A drain refuses plain publishes. A transaction with an input is served, so that consumers can finish the messages
	// that they hold.
	if m.Input.Name == "" && c.server.draining.Load() {
		return &protocol.Error{Code: protocol.ShuttingDown}
	}
	if c.gate == nil {
		return nil
	}
	if m.Input.Name != "" {
		if err = c.transactionNeeds(protocol.RightRead, access.ResourceTopic, topic); err == nil {
			err = c.transactionNeeds(protocol.RightRead, access.ResourceGroup, m.Input.Name)
		}
	}
	// The callback of a batch is a message to the source topic, even if the batch has no parts.
	if err == nil && flow.HasCallback(m.Flow) {
		err = c.transactionNeeds(protocol.RightWrite, access.ResourceTopic, topic)
		records++
	}
	for i := 0; i < len(m.Outputs) && err == nil; i++ {
		err = c.transactionNeeds(protocol.RightWrite, access.ResourceTopic, m.Outputs[i].Target.Topic)
		// A message that is addressed to one queue only needs the rights of a redrive too.
		if err == nil && txn.Addressed(m.Outputs[i].Frames) && !txn.RedrivenForAll(m.Outputs[i].Frames) {
			if refused := c.mayRedrive(m.Outputs[i].Target.Topic, m.Outputs[i].Frames); refused != nil {
				return refused
			}
		}
	}
	if err != nil {
		return err
	}
	return c.gate.Spend(uint64(len(encoded)), records)
}

// transactionNeeds returns DENIED unless the user has the right. It refreshes the access table before it refuses.
func (c *conn) transactionNeeds(right protocol.Right, on access.Resource, name string) error {
	if c.gate.View().Allows(on, name, right) || c.refreshRights() && c.gate.View().Allows(on, name, right) {
		return nil
	}
	return c.gate.Denied(protocol.OpTransact.String(), right, on, name)
}
