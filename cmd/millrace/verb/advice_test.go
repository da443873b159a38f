package verb

import (
	"bytes"
	"context"
	"flag"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
)

func TestSimilarSubscriptionIsSuggested(t *testing.T) {
	b := brokertest.Start(t)
	show := cli.Command{Name: "show", MinArgs: 2, MaxArgs: 2, Setup: func(*flag.FlagSet) cli.RunFunc {
		return func(ctx context.Context, c *cli.Call) error {
			return WithClient(ctx, c, func(cl *client.Client) error {
				if _, err := cl.CreateTopic(ctx, "emails", nil, true); err != nil {
					return err
				}
				if _, err := cl.CreateSubscription(ctx, "emails", protocol.SubscriptionSpec{Name: "mailer"}, true); err != nil {
					return err
				}
				_, err := cl.DescribeSubscription(ctx, c.Args[0], c.Args[1])
				return AdviseSubscription(c.Args[0], c.Args[1], err)
			})
		}
	}}
	var stderr bytes.Buffer
	code := cli.Run(t.Context(), []cli.Command{show}, []string{"show", "emails", "mailre", "-a", b.Addr()}, cli.World{Stderr: &stderr, Now: time.Now})
	require.Equal(t, cli.ExitNotFound, code)
	require.Contains(t, stderr.String(), "did you mean mailer?")
}
