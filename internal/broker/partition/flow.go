package partition

import "github.com/millrace-mq/millrace/internal/message/txn"

// ownShare returns the share of a transaction for its source, whose topic may have been restored under another name.
func (p *Partition) ownShare(r *txn.Record) (own txn.Share) {
	for _, s := range r.Shares {
		if s.Target.ID == r.Source && s.Target.Partition == p.number {
			own = s
		}
	}
	return own
}

// storesAtOnce reports whether the steps in the partition itself follow their TXN record without waiting for its commit.
// That saves a flush for each step of a chain. It is safe if nobody sees them before both are committed.
func (p *Partition) storesAtOnce(r *txn.Record) bool {
	return r.Flow != nil && p.ownShare(r).Frames != nil && p.served.VisibleWhenDurable()
}

// storeOwnShares appends the pending shares for the partition itself. After a failure, the relay tries again. state.mu is held.
func (p *Partition) storeOwnShares() {
	x, self := &p.transactions, p.served.AsTarget()
	d := txn.Delivery{Source: txn.Source{Topic: self.ID, Partition: p.number}, Parcels: x.outbox.Next(self)}
	if p.appendParcels(&d) != nil {
		return
	}
	x.decided = p.log.Written().Index
	if _, relaying := x.lanes[self]; !relaying {
		x.finish(self, d.Parcels)
	}
	for _, q := range p.state.queues { // so that an idle queue does not collect ranges to skip
		q.extend(p.Visible().Offset)
	}
}
