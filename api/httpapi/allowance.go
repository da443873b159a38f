package httpapi

import "sync/atomic"

// allowance returns the counter of the bytes that all requests with this password, token or login have reserved, so
// that one user cannot take the whole budget. Requests without a credential share one counter. It is nil with auth =
// off.
func (x *exchange) allowance() *atomic.Int64 {
	switch {
	case x.credential != nil:
		return &x.credential.inflight
	case x.options.Guard != nil:
		return &x.anonymous
	}
	return nil
}
