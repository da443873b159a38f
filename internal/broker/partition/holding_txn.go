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
	if !tr.inUse.Load() || p.gone.Load() != nil {
		return nil
	}
	tr.mu.Lock()
	t, found := tr.state.Holder()
	tr.mu.Unlock()
	age, inDoubt := time.Duration(max(0, p.rt.Now()-t.Began)), txnstate.InDoubt(t.Epoch)
	if !found || age < longTransaction && !inDoubt {
		return nil
	}
	return &activity.OpenTransaction{Topic: p.topic.Name(), Partition: p.number, Offset: t.First, ID: []byte(t.Owner), Age: age, InDoubt: inDoubt}
}
