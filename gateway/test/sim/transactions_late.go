package sim

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has requests that reach the broker after their transaction has ended.

// lateEnd is a TXN_END that the network holds.
type lateEnd struct {
	commit  bool
	deliver chan struct{} // closing it delivers the request
}

// holdEnd is called before a gateway writes to a node. It holds a TXN_END that a producer has selected, and closes the
// gateway's side of the connection, so that the producer repeats its request. It cannot recognize one under TLS.
func (w *txnWorkload) holdEnd(conn *workload.DelayingConn, b []byte) {
	if len(b) < protocol.HeaderSize || protocol.HeaderOf(b).Opcode() != protocol.OpTxnEnd {
		return
	}
	keyAndPayload := b[protocol.HeaderSize:]
	id := string(keyAndPayload[:min(len(keyAndPayload), int(protocol.HeaderOf(b).KeySize()))])
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range w.latest {
		if p.life.ID != id || !p.holdsEnd || !conn.Hold() {
			continue
		}
		w.Disturb()
		p.note("has its TXN_END held")
		late := &lateEnd{commit: p.current.Commit != nil, deliver: make(chan struct{})}
		p.holdsEnd, p.lateEnd = false, late
		w.Go(func(ctx context.Context) {
			workload.Sleep(ctx, 10*time.Millisecond)
			_ = conn.Close() // the gateway may have closed it
			select {
			case <-late.deliver:
			case <-p.alive.Done():
			}
			conn.Release(ctx)
		})
	}
}

// planLateEnd sometimes selects the TXN_END of the current transaction to be held. It returns that of the last one, if
// that is held.
func (p *txnProducer) planLateEnd() (held *lateEnd) {
	w := p.workload
	oneIn := 8
	if p.keepsEpoch { // only the transaction's serial then keeps it out of the next one
		oneIn = 2
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	held = p.lateEnd
	p.lateEnd, p.holdsEnd = nil, w.Fault("txn.late_ends", 70) && p.rng.IntN(oneIn) == 0
	return held
}

// endAfter lets the TXN_END of the last transaction arrive during the current one, and ends that in the other way.
func (p *txnProducer) endAfter(late *lateEnd) {
	p.flush()
	p.note("has its TXN_END delivered")
	p.workload.Reach("late end of a transaction")
	close(late.deliver)
	workload.Sleep(p.alive, 100*time.Millisecond)
	if late.commit {
		p.abort()
	} else {
		p.resume()
	}
}

// writeAfterAbort aborts the transaction without the knowledge of the library, which then sends further records of it.
// To the gateway, they look like those of a client that has given up waiting for them. The process ends afterwards,
// because without KIP-890 such records could enter its next transaction, as in Kafka.
func (p *txnProducer) writeAfterAbort() {
	w := p.workload
	defer p.exit()
	id, epoch, err := p.ProducerID(p.alive)
	if err != nil || !p.flush() {
		return
	}
	p.ending(false)
	request := &kmsg.EndTxnRequest{TransactionalID: p.life.ID, ProducerID: id, ProducerEpoch: epoch}
	_, err = request.RequestWith(p.alive, p) // the records must stay hidden, whatever the answer is
	p.note("aborts transaction %d and goes on writing, error %v", p.current.Number, err)
	w.Reach("late message of a transaction")
	workload.Sleep(p.alive, workload.Between(p.rng, 0, 200*time.Millisecond))
	for range 4 {
		w.produce(p.kafkaClient, p.rng, p.current, workload.OneOf(p.rng, ordersTopic, invoicesTopic), nil, func(*kgo.Record, error) {})
	}
	workload.Sleep(p.alive, 500*time.Millisecond)
}
