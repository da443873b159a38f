package httpapi

// A client whose bodies fill the in-flight budget must not stop the others. Each password, token or login therefore
// has a small allowance that it may use although the budget is exhausted.
const (
	allowanceBytes = 256 << 10
	allowanceTotal = 16 << 20 // by which all allowances together may exceed the budget
)

// withinAllowance counts n more bytes for the request's credential, and reports whether its allowance covers them.
func (x *exchange) withinAllowance(n int) bool {
	if x.credential == nil {
		return false
	}
	x.peer.allowance += int64(n)
	return x.credential.inflight.Add(int64(n)) <= allowanceBytes && x.inflight.Load() <= x.options.InflightBytes+allowanceTotal
}

// returnAllowance ends the request's share of a credential's allowance.
func (x *exchange) returnAllowance(c *credential) {
	if c != nil {
		c.inflight.Add(-x.peer.allowance)
	}
	x.peer.allowance = 0
}
