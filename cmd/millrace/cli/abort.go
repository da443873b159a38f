package cli

import (
	"context"
	"errors"
	"os"
	"os/signal"
)

var errAborted = errors.New("aborted by a second signal")

// Abortable returns a context that ends at the second SIGINT or SIGTERM from now on, which then does not end the
// process; a third one does. The first signal ends ctx, whose values the result has.
func (c *Call) Abortable(ctx context.Context) (context.Context, context.CancelFunc) {
	abort, cancel := context.WithCancelCause(context.WithoutCancel(ctx))
	if c.NotifyStop != nil && ctx.Err() == nil {
		signals := make(chan os.Signal, 2)
		c.NotifyStop(signals)
		go func() {
			defer cancel(errAborted)
			defer signal.Stop(signals)
			for range cap(signals) {
				select {
				case <-signals:
				case <-abort.Done():
				}
			}
		}()
	}
	return abort, func() { cancel(nil) }
}
