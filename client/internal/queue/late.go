package queue

import "github.com/millrace-mq/millrace/protocol"

// This file keeps an attempt from starting after its lease has ended. A delivery does not tell how long it was on its way,
// and the clocks of client and broker need not agree. But no lease begins before the request for it was sent, so it lasts
// for at least the visibility timeout from then.

// assuredUntil returns the earliest end of a lease of p that has just arrived. Without a pool, credit stands for any
// length of time, so only the arrival is known. The caller holds mu.
func (c *consumer) assuredUntil(p *queuePart, received int64) int64 {
	if c.pool.on {
		return p.request.asked + int64(p.visibility)
	}
	return received + int64(p.visibility)
}

// mayEndSoon reports whether l may have ended, or may have been so long on its way that it ends before its regular
// extension. The caller holds mu.
func (l *lease) mayEndSoon(now int64) bool {
	margin := min(l.deadline-l.assured, int64(l.part.visibility)/4)
	return l.assured-now <= margin
}

// needsEarlyExtension reports whether AutoExtend must not wait for the regular extension of l. The caller holds mu.
func (c *consumer) needsEarlyExtension(l *lease, now int64) bool {
	return c.cfg.Extend > 0 && l.assured < l.deadline && l.needed > now && l.mayEndSoon(now)
}

// renewWaitingRequests withdraws the requests that have waited in the broker for half of the visibility timeout. Their
// answers cause new ones, so the job that an idle worker finally gets can start at once.
func (c *consumer) renewWaitingRequests() {
	var credits []credit
	c.mu.Lock()
	now, conn := c.now(), c.sendConn
	for _, p := range c.parts {
		waits := p.asking && p.request.flags&protocol.CreditWait != 0
		if waits && !c.stopping && now-p.request.asked >= int64(p.visibility)/2 {
			credits = append(credits, p.withdrawRequest())
		}
	}
	c.mu.Unlock()
	c.post(conn, credits)
}

// cancelLostHandlers cancels the contexts that runCallbacks has yet to cancel, so that no new delivery starts before that.
// The caller holds mu.
func (c *consumer) cancelLostHandlers() {
	for i := range c.callbacks {
		if lost := &c.callbacks[i]; lost.cancel != nil {
			lost.cancel(lost.err)
		}
	}
}
