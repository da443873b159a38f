package queue

// This file lets preferred messages use the key of a snoozed message that cannot end before they do.

// LendKey lets preferred messages use the key that a retrying message holds, until its delay ends. Other messages of the
// key still wait, as do those that follow it in the preferred order. Nothing is logged, so a replay ends the loan.
func (q *Queue) LendKey(offset uint64) {
	o := q.ordered
	if o == nil || o.lenders[offset] {
		return
	}
	hash, locked := o.locks[offset]
	if !locked || len(q.piecesIn(offset, offset+1, stateDelay)) == 0 {
		return
	}
	if o.lenders == nil {
		o.lenders = make(map[uint64]bool)
	}
	o.lenders[offset] = true
	o.keys[hash].lent++
	o.loansChecked = false
}

// updateLoans follows the release of k by the message at offset, which may have lent or borrowed it.
func (o *ordered) updateLoans(offset uint64, k *keyState) {
	if k.lent == 0 {
		return
	}
	o.loansChecked = false
	if o.lenders[offset] {
		delete(o.lenders, offset)
		k.lent--
	}
	if len(o.lenders) == 0 {
		o.lenders = nil
	}
}

// mayHaveBorrower reports whether a message that waits for its key may be leasable. It accepts a nil receiver.
func (o *ordered) mayHaveBorrower() bool {
	return o != nil && len(o.lenders) > 0 && o.waiting > 0 && !o.loansChecked
}

// passLenders keeps the rest of a call from overtaking the lenders among the preferred messages [base, end).
func (q *Queue) passLenders(g *leaseCall, base, end uint64) {
	o := q.ordered
	if o == nil || len(o.lenders) == 0 {
		return
	}
	for _, p := range q.piecesIn(base, end, stateDelay) {
		for offset := p.base; offset < p.end; offset++ {
			if !o.lenders[offset] {
				continue
			}
			if g.passedKeys == nil {
				g.passedKeys = make(map[uint64]bool)
			}
			g.passedKeys[o.locks[offset]] = true
		}
	}
}

// mayBorrow reports whether the call's next preferred message may use a key that is busy.
func (o *ordered) mayBorrow(g *leaseCall, hash uint64) bool {
	k := o.keys[hash]
	hasRoom := k.locks-k.lent < o.limit
	return hasRoom && k.unchecked == 0 && !g.passedKeys[hash]
}
