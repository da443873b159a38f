package queue

// One event can fail all messages that were delivered together: a consumer closes, or gives up on a whole batch. The
// rules in this file keep that from taking a message's last attempt. They depend only on attempt counts, which are
// logged, so they hold after a restart and for any number of messages.

// halvings returns how often the size of a lease call is halved for a message with that many failed attempts: once when
// half of its attempts are used, as in Kafka, and once more for each further failure. A message is near its limit if
// that is not 0.
func (q *Queue) halvings(failures uint16) int {
	if q.c.MaxAttempts == 0 {
		return 0
	}
	half := (int(q.c.MaxAttempts) + 1) / 2
	return max(0, int(failures)-half+1)
}

// fitsCall reports whether p may join the messages of this call. If p is near its limit on attempts, it shortens p and
// the call, so that fewer other messages can cause its next failure. A last attempt gets a call of its own. A refusal
// ends the call.
func (q *Queue) fitsCall(g *leaseCall, p *piece) bool {
	// The call's size is halved this many times; 0 means that p is not near its limit.
	halvings := q.halvings(p.attempts)
	if halvings == 0 {
		return true
	}
	size := max(1, g.fullSize>>halvings)
	if q.nextIsLastAttempt(p.attempts) {
		size = 1
	}
	g.met |= MetLastAttempt
	g.left = max(0, min(g.left, size-g.granted))
	if g.left == 0 {
		return false
	}
	p.end = min(p.end, p.base+uint64(g.left))
	return true
}

// countNearLimit returns the Suspects count for n messages with that many failed attempts. They are near their limit
// once they have used half of their attempts, and also at their limit if only one is left.
func (q *Queue) countNearLimit(failures uint16, n int) Suspects {
	switch {
	case q.halvings(failures) == 0:
		return Suspects{}
	case q.nextIsLastAttempt(failures):
		return Suspects{NearLimit: n, AtLimit: n}
	}
	return Suspects{NearLimit: n}
}

// heldNearLimit counts the messages of the lease h that are near their limit on attempts, so that their worker is not
// given a last attempt beside them. A lease that has outlasted the visibility timeout counts as none. Otherwise a
// consumer that keeps extending one long job would hold up every last attempt.
func (q *Queue) heldNearLimit(h *leasedRange, now int64) Suspects {
	if now-h.since >= q.c.Visibility {
		return Suspects{}
	}
	return q.countNearLimit(h.attempts-1, int(h.left))
}

// sharesLastAttempt reports whether leasing wanted would put a last attempt and another message near its limit in one
// batch. It only applies with Isolation.Batches.
func sharesLastAttempt(wanted, held Suspects) bool {
	return wanted.AtLimit > 0 && held.NearLimit > 0 || wanted.NearLimit > 0 && held.AtLimit > 0
}
