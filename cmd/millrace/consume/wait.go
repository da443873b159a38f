package consume

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// brokerPollInterval is the pause between attempts to connect with --wait.
const brokerPollInterval = 250 * time.Millisecond

// connect is verb.WithLink, except that with --wait it retries until the broker is up.
func (o *consumeOptions) connect(ctx context.Context, c *cli.Call, work func(*client.Client, *verb.Link) error, opts ...client.Option) error {
	began := c.Now()
	for {
		connected := false
		err := verb.WithLink(ctx, c, func(cl *client.Client, l *verb.Link) error {
			connected = true
			return work(cl, l)
		}, opts...)
		if connected || !o.wait || !brokerAbsent(err) {
			return err
		}
		if !o.waitForever && c.Now().Sub(began) >= c.Patience() {
			return fmt.Errorf("waited %s for the broker: %w", c.Patience(), err)
		}
		if o.waitingSince.IsZero() {
			o.waitingSince = began
			c.Notice("waiting for the broker at %s (%v)", c.Addr, err)
		}
		if concurrent.Sleep(ctx, brokerPollInterval) != nil {
			return errors.New("interrupted while waiting for the broker")
		}
	}
}

// brokerAbsent reports whether err can mean that the broker is not up. A proxy or a published container port
// accepts the connection and then closes it.
func brokerAbsent(err error) bool {
	code := cli.CodeOf(err)
	return code == cli.ExitUnreachable || code == cli.ExitTimeout || errors.Is(err, protocol.ShuttingDown) ||
		errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
