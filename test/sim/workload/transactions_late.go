package workload

import (
	"time"

	"github.com/millrace-mq/millrace/client"
)

// endWithLateRequests ends a transaction while the network holds its last requests. The client gives up or repeats them
// on new connections. The originals arrive after the end of the transaction, or during the next one.
func (t *openTxn) endWithLateRequests() {
	p, w, rng := t.p, t.p.w, t.p.rng
	const moment = 30 * time.Millisecond // enough for a request to be sent, or served
	first := w.newInput(rng, paymentsTopic)
	inSamePartition := func() client.Message {
		m := w.newInput(rng, first.Topic)
		m.Key = first.Key
		return m
	}
	t.sendAndWait(first) // the next message needs no request to the coordinator

	w.Disturb()
	deliver := p.hold()
	w.Note(p.Name, "has its requests held")
	defer time.AfterFunc(2*moment, p.Disconnect).Stop()
	if rng.IntN(2) == 0 {
		w.Reach("late message of a transaction")
		t.sendAsync(inSamePartition())
		Sleep(p.Alive, moment)
		t.abort()
	} else {
		w.Reach("late end of a transaction")
		t.finish()
	}

	var next *openTxn
	if rng.IntN(3) > 0 {
		next = p.begin()
	}
	if next != nil {
		next.sendAndWait(inSamePartition())
	}
	w.Note(p.Name, "has its requests delivered")
	deliver(w.running)
	if next != nil {
		next.send(inSamePartition())
		next.finish()
	}
}

// delayMarker delays the end of the producer's transaction in a partition of paymentsTopic.
func (p *txnProducer) delayMarker(partition uint32, d time.Duration) {
	if p.w.DelayMarker != nil {
		p.w.DelayMarker(p.history.ID, paymentsTopic, partition, d)
	}
}
