package client

// shares tells that l uses the producer's spare batches before its own. With mu.
func (l *pipeline) shares() bool {
	return l.idle() && (len(l.spare) == 0 || l.spare[len(l.spare)-1].frame.Cap() <= spareShared)
}

// emptyBatch returns a spare batch or a new one. With mu.
func (l *pipeline) emptyBatch() *batch {
	if len(l.spare) == 0 || l.shares() {
		select {
		case b := <-l.p.batches:
			return b
		default:
		}
	}
	if len(l.spare) == 0 {
		return new(batch)
	}
	return l.fetchSpare()
}

// shareSpare leaves the batch that was used last to other partitions. With mu.
func (l *pipeline) shareSpare() {
	if len(l.spare) == 0 || !l.shares() {
		return
	}
	b := l.fetchSpare()
	select {
	case l.p.batches <- b:
	default:
		if len(l.spare) == 0 { // else whoever is the last to finish would gain one each time
			l.spare, l.spareBytes = append(l.spare, b), b.kept
		}
	}
}

// fetchSpare takes a batch from the spare ones; there is one. With mu.
func (l *pipeline) fetchSpare() *batch {
	n := len(l.spare)
	b := l.spare[n-1]
	l.spare[n-1] = nil
	l.spare = l.spare[:n-1]
	l.spareBytes -= b.kept
	return b
}

// recycle keeps the memory of a batch that nobody uses any more. With mu.
func (l *pipeline) recycle(b *batch) {
	if kept := b.frame.Cap() + batchCost; l.spareBytes+kept <= spareBusy {
		b.reset()
		b.kept = kept
		l.spare = append(l.spare, b)
		l.spareBytes += kept
	}
}
