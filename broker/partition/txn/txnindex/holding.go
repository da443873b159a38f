package txnindex

import (
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/partition/txn/txnstate"
)

// longTransaction is the age from which a transaction that delays readers is reported.
const longTransaction = 30 * time.Second

// HoldingTransaction returns the transaction at which the partition's readers wait, if it is old or in doubt. Otherwise
// it returns nil. It waits for no disk.
func (tr *Tracker) HoldingTransaction() *activity.OpenTransaction {
	if !tr.inUse.Load() || tr.log.Retired() {
		return nil
	}
	tr.mu.Lock()
	t, found := tr.state.Holder()
	tr.mu.Unlock()
	age, inDoubt := time.Duration(max(0, tr.log.Node.Now()-t.Began)), t.InDoubt()
	if !found || age < longTransaction && !inDoubt {
		return nil
	}
	return &activity.OpenTransaction{Topic: tr.log.Topic.Name(), Partition: tr.log.Number, Offset: t.First, ID: []byte(t.Owner), Age: age, InDoubt: inDoubt}
}

// Held measures the messages that readers do not get before an open transaction ends. It waits for no disk.
func (tr *Tracker) Held() activity.Held {
	if !tr.inUse.Load() || tr.log.Retired() {
		return activity.Held{}
	}
	start, visible, now := tr.log.Start(), tr.log.Visible(), tr.log.Node.Now()
	tr.mu.Lock()
	defer tr.mu.Unlock()
	stable := tr.state.Stable(visible.Offset, visible.Index)
	held := activity.Held{Messages: tr.state.Unaborted(max(start, stable), visible.Offset)}
	if t, found := tr.state.Holder(); found {
		held.Age = time.Duration(max(0, now-t.Began))
	}
	return held
}

// HeldBefore returns the open transaction at which readers wait, and the number of offsets from there to end.
func (tr *Tracker) HeldBefore(end uint64) (holder txnstate.Open, held uint64) {
	tr.mu.Lock()
	defer tr.mu.Unlock()
	holder, found := tr.state.Holder()
	if !found {
		return holder, 0
	}
	return holder, end - min(end, holder.First)
}
