package txncoord

import (
	"slices"

	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/internal/message/txncall"
)

// This file is what a coordinator does when its log has lost records. They may have added partitions to a transaction, ended
// it, or given out epochs, so a commit could make part of a transaction readable. The fence needs no record, because every
// replay finds the same loss.

// Interrupt enters a loss of records in a replay, which fences the producers of all IDs. A later record that leaves an ID
// without an open transaction has its whole state, and lifts the fence.
func (t *Table) Interrupt() {
	for _, h := range t.byID {
		h.interrupt()
		h.inDoubt = h.State == txncall.Open
	}
}

// interrupt fences every epoch of the ID's producers, until a new one initializes it.
func (e *Entry) interrupt() { e.Cause, e.Instance = Interrupted, 0 }

// AbandonInDoubt follows a replay. It forgets the open transactions that have no record after a loss, and returns their IDs.
// They may be committed in some partitions, so they must not time out. An operator ends them in the others.
func (t *Table) AbandonInDoubt() (ids []string) {
	for _, h := range slices.Clone(t.open) {
		if h.inDoubt {
			e := h.Entry
			e.State = txncall.Empty
			t.put(&e)
			ids = append(ids, e.ID)
		}
	}
	return ids
}

// HasOpen reports whether a producer's open transaction has a partition. id is empty if the partition has lost it.
func (t *Table) HasOpen(id string, p txn.Producer, in txn.Target) bool {
	matches := func(h *holder) bool { return h != nil && h.Producer == txncall.Producer(p) && h.has[in] }
	if id == "" {
		return slices.ContainsFunc(t.open, matches)
	}
	return matches(t.byID[id])
}
