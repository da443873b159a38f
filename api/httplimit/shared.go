package httplimit

import "github.com/millrace-mq/millrace/protocol"

const (
	// tinyBody is what a request may always hold. It is small beside its connection, and enough to log in.
	tinyBody = 4 << 10
	// settlingBytes is what the settlements of a listener may hold together although all other memory is taken.
	settlingBytes = 4 << 20
)

// Open makes the budget a part of Clients, the memory of the whole process. Call it before the first request.
func (s *Budget) Open() {
	s.bodies = s.Clients.Open(s.Limit, s.inflight.Load, s.noteShortage)
	s.responses = s.Clients.Open(s.Limit, s.outgoing.used.Load, s.evictStalled)
	s.meters.account = s.Clients.Open(s.Limit, s.meters.used.Load, nil)
}

// withinSettling reports whether n more bytes of a request's body are covered by the reserve for settlements, and
// counts them there. Acks and nacks end jobs and so reduce load, so they must get through when memory is full. One
// request may use only a quarter of the reserve.
func (x *Quota) withinSettling(n int) bool {
	if !x.Settles || x.reserved > settlingBytes/4 {
		return false
	}
	x.settling += int64(n)
	return x.allSettling.Add(int64(n)) <= min(settlingBytes, x.Limit)
}

// bodyFits reports whether the memory of the whole process has room for the n bytes that the request has just reserved.
// When memory is short, only small requests and the single largest one may go on, so that large requests cannot all
// block each other half read.
func (x *Quota) bodyFits(n int) bool {
	if x.reserved <= tinyBody {
		return true
	}
	copied := int64(n) // the broker reads the bytes into a buffer of its own, without asking again
	if x.bodies.Fits(copied) {
		return true
	}
	largest := 2*x.reserved > x.inflight.Load() // true for at most one request
	return (largest || x.reserved <= allowanceBytes) && x.bodies.FitsLarge(copied)
}

// responseFits reports whether the memory of the whole process, and not only this listener's budget, has room for n
// more bytes of a response that already has held bytes. For the first message, the bytes that were granted in advance
// are counted already, so they are subtracted.
func (x *Quota) responseFits(held, n int64) bool {
	if held == 0 {
		return x.responses.FitsDelivery(n - x.holding.prepaid)
	}
	return x.responses.Fits(n)
}

// roomRefusal returns the error for a request that has waited in vain for memory. It names the limit that is to blame:
// that of the whole process, or else this listener's.
func (x *Quota) roomRefusal(need NoRoom) error {
	if !x.responses.FitsDelivery(int64(need)) {
		return x.responses.Refuse()
	}
	return &protocol.Error{Code: protocol.Throttled, Detail: "bytes of HTTP bodies and responses in memory",
		Actual: uint64(x.inflight.Load() + x.outgoing.used.Load() + int64(need)), Limit: uint64(x.Limit), Setting: x.Setting}
}

// DeliveryReserver returns a native.Inbox.Reserve for a receive, which reserves a delivery's memory before that is
// allocated. Its messages take copies times their size. HoldMessage then uses what was reserved.
func (x *Quota) DeliveryReserver(copies int64) func(size int) error {
	x.holding.active = true
	return func(size int) error {
		x.outgoing.mu.Lock()
		defer x.outgoing.mu.Unlock()
		h, need := &x.holding, copies*int64(size)
		arriving := h.arriving + need
		// Only the first delivery may exceed the limit of a response, so that even a very large message can be
		// received.
		first := h.arriving == 0
		if !x.fits(arriving) || !first && arriving > x.responseLimit() {
			return NoRoom(need)
		}
		// prepaid is memory that the request already holds and no message uses yet.
		missing := max(0, arriving-h.prepaid)
		x.adjust(missing)
		h.prepaid += missing
		h.arriving = arriving
		return nil
	}
}
