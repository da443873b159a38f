package httpapi

import "sync/atomic"

// allowance returns the bytes that the request's password, token or login has reserved; nil with auth = off. Requests
// to log in share one allowance.
func (x *exchange) allowance() *atomic.Int64 {
	switch {
	case x.credential != nil:
		return &x.credential.inflight
	case x.options.Guard != nil:
		return &x.anonymous
	}
	return nil
}
