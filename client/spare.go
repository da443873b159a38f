package client

// fetchSpare takes a batch from the spare ones; nil when there is none. With mu.
func (l *pipeline) fetchSpare() *batch {
	n := len(l.spare)
	if n == 0 {
		return nil
	}
	b := l.spare[n-1]
	l.spare[n-1] = nil
	l.spare = l.spare[:n-1]
	l.spareBytes -= b.kept
	return b
}

// recycle keeps the memory of a batch that nobody uses any more. With mu.
func (l *pipeline) recycle(b *batch) {
	if kept := b.frame.Size() + batchCost; l.spareBytes+kept <= spareBusy {
		b.reset()
		b.kept = kept
		l.spare = append(l.spare, b)
		l.spareBytes += kept
	}
}
