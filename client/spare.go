package client

// usesSharedSpares reports whether l prefers the producer's spare batches to its own: it is idle, and its newest spare
// batch, if any, is small enough to share. The caller holds mu.
func (l *pipeline) usesSharedSpares() bool {
	return l.idle() && (l.spare.Len() == 0 || l.spare.Top().frame.Cap() <= spareShared)
}

// emptyBatch returns a spare batch or a new one. The caller holds mu.
func (l *pipeline) emptyBatch() *batch {
	if l.spare.Len() == 0 || l.usesSharedSpares() {
		if b := l.p.spareBatches.Take(); b != nil {
			return b
		}
	}
	if l.spare.Len() == 0 {
		return new(batch)
	}
	return l.popSpare()
}

// shareSpare moves an idle pipeline's newest spare batch to the producer's pool. The caller holds mu.
func (l *pipeline) shareSpare() {
	if l.spare.Len() == 0 || !l.usesSharedSpares() {
		return
	}
	// If the pool is full, keep the batch only if l has no other. Otherwise the pipeline that finishes last would gain
	// a batch in every round.
	if b := l.popSpare(); !l.p.spareBatches.Keep(b, spareIdle/spareShared) && l.spare.Len() == 0 {
		l.spare.Push(b)
		l.spareBytes = b.spareCost
	}
}

// popSpare removes and returns the newest spare batch, which must exist. The caller holds mu.
func (l *pipeline) popSpare() *batch {
	b := l.spare.Pop()
	l.spareBytes -= b.spareCost
	return b
}

// recycle keeps an unused batch for reuse, up to spareBusy bytes. The caller holds mu.
func (l *pipeline) recycle(b *batch) {
	if kept := b.frame.Cap() + batchCost; l.spareBytes+kept <= spareBusy {
		b.reset()
		b.spareCost = kept
		l.spare.Push(b)
		l.spareBytes += kept
	}
}
