package txnidstate

import "github.com/millrace-mq/millrace/protocol/txn"

// IDs lists all transactional IDs. The idle ones come first, in the order of their eviction.
func (t *Table) IDs() []string {
	ids := make([]string, 0, t.Len())
	for e := t.idle.Front(); e != nil; e = e.Next() {
		ids = append(ids, e.Value.(*holder).ID)
	}
	for _, h := range t.open {
		ids = append(ids, h.ID)
	}
	return ids
}

// FenceRestored plans the change of a known ID after a restore. Its producer may have sent messages after the backup, so
// a commit would make part of a transaction readable. An open transaction is therefore aborted, and the ID gets a new
// producer ID. A higher epoch would not do, because the producer may have reached that too.
//
// The previous epoch stays, so that a commit which the backup has can be repeated.
func (t *Table) FenceRestored(id string, in Input) *Change {
	h := t.byID[id]
	c := &Change{Entry: new(h.Entry)}
	if h.State == txn.Open {
		c = h.finish(txn.Aborted, in.Now)
		c.End.NextEpoch++
	}
	e := c.Entry
	if e.Previous.ID == 0 {
		e.Previous = txn.Producer{ID: e.Producer.ID, Epoch: noEpoch}
	}
	e.Producer = in.newProducer()
	return c
}
