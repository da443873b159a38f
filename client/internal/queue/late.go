package queue

// This file keeps an attempt from starting after its lease has ended. A delivery does not tell how long it was on its way,
// and the clocks of client and broker need not agree. But no lease begins before the request for it was sent, so it lasts
// for at least the visibility timeout from then.

// assuredUntil returns the time until which a lease of p that has just arrived certainly lasts: the visibility timeout
// from when it was requested. Without a pool, credit may be unused for any length of time, so
// the arrival is the only estimate. The caller holds mu.
func (c *consumer) assuredUntil(p *queuePart, received int64) int64 {
	if c.pool.on {
		return p.request.asked + int64(p.visibility)
	}
	return received + int64(p.visibility)
}

// mayEndSoon reports whether the lease l may have ended or be about to. The broker may have granted it long before it
// arrived, so it is certain only until l.assured. The margin is that uncertainty, but at most a quarter of the
// visibility timeout. The caller holds mu.
func (l *lease) mayEndSoon(now int64) bool {
	margin := min(l.deadline-l.assured, int64(l.part.visibility)/4)
	return l.assured-now <= margin
}

// needsEarlyExtension reports whether l is still needed and may end before its regular extension, because it was long
// on its way to the consumer. The caller holds mu.
func (c *consumer) needsEarlyExtension(l *lease, now int64) bool {
	return c.cfg.Extend > 0 && l.assured < l.deadline && l.needed > now && l.mayEndSoon(now)
}

// confirmNext keeps a worker from starting a delivery whose lease may be about to end, by extending that lease first.
// mustSend tells the caller to call send. mustWait means that the lease may have ended already, so that workers must
// wait for the answer.
//
// Waiting is usual for an idle consumer of one partition, whose request has waited in the broker. With several
// partitions, one must not hold up the rest, so handOver releases such a delivery instead. The caller holds mu, and
// ready is not empty.
func (c *consumer) confirmNext(now int64) (mustSend, mustWait bool) {
	d := c.ready.All()[0].d
	if d == nil || d.state != unseen {
		return false, false
	}
	l := d.lease
	confirmed, expired := l.assured >= l.deadline, min(d.deadline, l.deadline) <= now
	if confirmed || expired || l.refused || !l.mayEndSoon(now) {
		return false, false
	}
	mustWait = l.assured <= now
	if mustWait && len(c.parts) > 1 {
		return false, false
	}
	if mustSend = !l.extending; mustSend {
		l.needed = max(l.needed, l.deadline)
		c.requestExtension(l, now)
	}
	c.confirming = c.confirming || mustWait
	return mustSend, mustWait
}

// endConfirmation wakes the workers that wait for an extension because of confirmNext. The caller holds mu.
func (c *consumer) endConfirmation() {
	if c.confirming {
		c.confirming = false
		c.changed.Broadcast()
	}
}

// cancelLostHandlers cancels, at once, the handlers whose leases are lost. runCallbacks would do so a little later, but
// by then a new delivery, perhaps of the same message, could have started. The caller holds mu.
func (c *consumer) cancelLostHandlers() {
	for i := range c.callbacks {
		if lost := &c.callbacks[i]; lost.cancel != nil {
			lost.cancel(lost.err)
		}
	}
}
