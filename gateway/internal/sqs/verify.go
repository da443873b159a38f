package sqs

import (
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/internal/netutil"
)

// smallBody is the memory that any request may take before it is verified. The limit on connections bounds the sum.
const smallBody = 4 << 10

// readVerified reads the body, and returns it if the signature is right.
//
// The signature can be checked only after the whole body, and a key's ID is no secret, so anyone could fill the memory
// with bodies. Connections that have not yet sent a right signature therefore share half of the budget, and no host
// gets all of that half.
func (x *exchange) readVerified() ([]byte, error) {
	// proven is the key of the connection's last right signature.
	if x.key != nil && x.peer.proven != x.key {
		host, held, limit := netutil.HostOf(x.peer.addr.Addr()).String(), 0, int(x.budget.Limit/2)
		defer func() { x.unverified.Add(host, -held) }()
		x.quota.AdmitBody = func(n int) error {
			held += n
			x.unverified.Add(host, n)
			alone := x.unverified.Room("", held) >= 0 // as in the budget, a single request may exceed the limit
			if held > smallBody && !alone && x.unverified.Room(host, limit) < 0 {
				return requestThrottled.errorf("Requests whose signatures are not checked yet take too much of --sqs-memory.")
			}
			return nil
		}
	}
	body, err := x.quota.ReadBody(maxRequestBytes, "")
	if err == nil && x.key != nil {
		err = x.authenticate(body)
	}
	return body, err
}

// authenticate verifies the request's signature. Wrong signatures are guesses of the secret, so the check waits under
// the limit on failed logins of the client's address. A connection whose last signature with this key was right skips
// that wait, so that a working client is not slowed by others at its address.
func (x *exchange) authenticate(body []byte) (err error) {
	verify := func() (failed bool) {
		err = x.signature.verify(x.r, body, x.key)
		return err != nil
	}
	attempt := guard.LoginAttempt{Addr: x.peer.addr.Addr(), User: x.key.id}
	if x.peer.proven == x.key {
		verify()
	} else if _, unchecked := x.limiter.Check(x.r.Context(), attempt, verify); unchecked != nil {
		return requestThrottled.errorf("Too many wrong signatures from this address are ahead of this request. Try again.")
	}
	if err != nil {
		x.peer.proven = nil
		return err
	}
	if !x.signature.presigned { // the holder of the URL need not know the secret
		x.peer.proven = x.key
	}
	return nil
}
