package client

// This file restarts DeliveryTimeout while a producer makes progress. Over a slow link, the buffer may hold more than
// can be sent within the timeout. Its messages then wait for their turn, and a full buffer slows the caller.

// checksPerTimeout is how often, within a DeliveryTimeout, a pipeline with messages looks at its connection's progress.
const checksPerTimeout = 4

// noteStored records that the broker has stored r. The caller holds mu.
func (l *pipeline) noteStored(r *produceRun, now int64) {
	l.progressedAt = now
	l.p.progressedAt.Store(now)
	if s := l.sender; s != nil {
		s.storedAt = now
		s.storedUpTo = max(s.storedUpTo, r.sentAt)
	}
}

// timeoutStart returns when the pipeline's DeliveryTimeout last restarted, or 0 if it never has. The progress of other
// partitions counts while the pipeline waits behind them. The caller holds mu.
func (l *pipeline) timeoutStart() int64 {
	if l.waitsForLink() {
		l.progressedAt = max(l.progressedAt, l.sender.storedAt)
	}
	return max(l.progressedAt, l.backlog.renewed)
}

// waitsForLink reports whether only earlier runs on its connection keep the pipeline waiting. That is not so if the
// partition refuses it, or if the broker has stored a run that was sent later. The caller holds mu.
func (l *pipeline) waitsForLink() bool {
	switch {
	case l.sender == nil || l.lastResult != nil:
		return false
	case l.inFlight.Len() > 0:
		return l.inFlight.All()[0].sentAt >= l.sender.storedUpTo
	}
	return l.inReadyList
}
