package httpapi

import "sync/atomic"

// A client whose bodies fill the in-flight budget must not stop the others. Each password, token or login therefore
// has a small allowance that it may use although the budget is exhausted. Requests to log in share one.
const (
	allowanceBytes = 256 << 10
	allowanceTotal = 16 << 20 // by which all allowances together may exceed the budget
)

// allowance returns the bytes that the request's credential has reserved; nil with auth = off.
func (x *exchange) allowance() *atomic.Int64 {
	switch {
	case x.credential != nil:
		return &x.credential.inflight
	case x.options.Guard != nil:
		return &x.anonymous
	}
	return nil
}

// withinAllowance counts n more bytes for the request's credential, and reports whether its allowance covers them.
func (x *exchange) withinAllowance(n int) bool {
	used := x.allowance()
	if used == nil {
		return false
	}
	x.peer.allowance += int64(n)
	return used.Add(int64(n)) <= allowanceBytes && x.inflight.Load() <= x.options.InflightBytes+allowanceTotal
}

// returnAllowance ends the request's share of an allowance.
func (x *exchange) returnAllowance(used *atomic.Int64) {
	if used != nil {
		used.Add(-x.peer.allowance)
	}
	x.peer.allowance = 0
}
