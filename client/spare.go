package client

// shares tells that l uses the producer's spare batches before its own. With mu.
func (l *pipeline) shares() bool {
	return l.idle() && (l.spare.Len() == 0 || l.spare.Top().frame.Cap() <= spareShared)
}

// emptyBatch returns a spare batch or a new one. With mu.
func (l *pipeline) emptyBatch() *batch {
	if l.spare.Len() == 0 || l.shares() {
		if b := l.p.batches.Take(); b != nil {
			return b
		}
	}
	if l.spare.Len() == 0 {
		return new(batch)
	}
	return l.fetchSpare()
}

// shareSpare leaves the batch that was used last to other partitions. With mu.
func (l *pipeline) shareSpare() {
	if l.spare.Len() == 0 || !l.shares() {
		return
	}
	// Where there is no room it keeps one at most, else whoever is the last to finish would gain one each time.
	if b := l.fetchSpare(); !l.p.batches.Keep(b, spareIdle/spareShared) && l.spare.Len() == 0 {
		l.spare.Push(b)
		l.spareBytes = b.kept
	}
}

// fetchSpare takes a batch from the spare ones; there is one. With mu.
func (l *pipeline) fetchSpare() *batch {
	b := l.spare.Pop()
	l.spareBytes -= b.kept
	return b
}

// recycle keeps the memory of a batch that nobody uses any more. With mu.
func (l *pipeline) recycle(b *batch) {
	if kept := b.frame.Cap() + batchCost; l.spareBytes+kept <= spareBusy {
		b.reset()
		b.kept = kept
		l.spare.Push(b)
		l.spareBytes += kept
	}
}
