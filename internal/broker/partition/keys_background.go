package partition

// requestKeyReading follows a lease, which may have left keys unread. Reading them must not depend on how often workers
// ask, because a fair queue serves only the keys that it has found. state.mu is held.
func (q *queueState) requestKeyReading() {
	if unread, _ := q.machine.UnreadKeys(); unread > 0 {
		q.part.rt.backfills.Put(q.part)
	}
}

// stepKeyReading reads the next keys of each queue that has unread ones, and requests the step after that.
func stepKeyReading(p *Partition) {
	for _, q := range p.state.list() {
		_ = q.readMoreKeys() // the next lease meets the same error and reports it, or requests another step
	}
}

// readMoreKeys reads as many keys as one hold of the lock allows. state.mu is not held.
func (q *queueState) readMoreKeys() error {
	p := q.part
	p.lockState()
	unread, _ := q.machine.UnreadKeys()
	p.unlockState()
	if unread == 0 {
		return nil
	}

	st, err := p.openServedForChange()
	if err != nil {
		return err
	}
	if q.removed || p.appender.NoSpaceToLease() {
		p.unlockState()
		return nil
	}
	q.advanceAndExpire(p.log, st.now)
	st.collect()
	q.machine.ReadKeys(q.messageReads(p.log), st.now, &st.record)
	st.closeReader()
	p.rt.Counts.NoteSuperseded(st.record.Items)
	q.requestRedriveSearch()
	_, ready, err := p.appendSettled(p.log, q)
	if err == nil {
		q.requestKeyReading()
	}
	p.unlockState(q)
	q.wakeNext(ready)
	return err
}
