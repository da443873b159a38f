package lease

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/internal/api/native"
)

// Hold guards the messages of a response that waits for something else. If that takes a noticeable part of their
// visibility, they are released, so that they lose no attempt. The request must call keep once; it reports whether
// they are still leased.
func (all *Receiver) Hold(request context.Context, s *native.Session, q Queue, receipts []Receipt, visibility time.Duration) (keep func() bool) {
	if len(receipts) == 0 {
		return func() bool { return true }
	}
	started, began := make(chan struct{}), time.Now()
	timer := time.AfterFunc(visibility/slack, func() {
		s.Go(func() {
			close(started)
			all.Release(request, s, q, receipts)
		})
	})
	return func() bool {
		if time.Since(began) < visibility/slack && timer.Stop() { // in a process that was paused, the timer may be late
			return true
		}
		<-started // the session now outlasts the request
		return false
	}
}
