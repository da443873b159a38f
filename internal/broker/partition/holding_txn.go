package partition

import (
	"time"

	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/activity"
)

// longTransaction is the age from which a transaction that delays readers is reported.
const longTransaction = 30 * time.Second

// HoldingTransaction returns the transaction at which the partition's readers wait, if it is old or in doubt. Otherwise
// it returns nil. It waits for no disk.
func HoldingTransaction(p *Partition) *activity.OpenTransaction {
	tr := &p.producers.tracker
	if !tr.inUse.Load() || p.served.Retired() {
		return nil
	}
	tr.mu.Lock()
	t, found := tr.state.Holder()
	tr.mu.Unlock()
	age, inDoubt := time.Duration(max(0, p.rt.Now()-t.Began)), t.InDoubt()
	if !found || age < longTransaction && !inDoubt {
		return nil
	}
	return &activity.OpenTransaction{Topic: p.topic.Name(), Partition: p.number, Offset: t.First, ID: []byte(t.Owner), Age: age, InDoubt: inDoubt}
}

// Held measures the messages that readers do not get before an open transaction ends. It waits for no disk.
func Held(p *Partition) activity.Held {
	tr := &p.producers.tracker
	if !tr.inUse.Load() || p.served.Retired() {
		return activity.Held{}
	}
	start, visible, now := p.Start(), p.Visible(), p.rt.Now()
	tr.mu.Lock()
	defer tr.mu.Unlock()
	stable := tr.state.Stable(visible.Offset, visible.Index)
	held := activity.Held{Messages: tr.state.Unaborted(max(start, stable), visible.Offset)}
	if t, found := tr.state.Holder(); found {
		held.Age = time.Duration(max(0, now-t.Began))
	}
	return held
}

// MarkOrphaned notes that no coordinator will end a transaction, and reports whether it is still open.
func MarkOrphaned(p *Partition, t txnstate.Open) bool {
	d := &p.producers
	d.mu.Lock()
	defer d.mu.Unlock()
	tr := d.tracker.lock()
	defer d.tracker.unlock()
	return tr.MarkOrphaned(t)
}
