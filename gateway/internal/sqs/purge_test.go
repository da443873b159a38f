package sqs_test

import (
	"context"
	"net"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
)

// distantConn delays each write.
type distantConn struct {
	net.Conn
	latency time.Duration
}

func (c distantConn) Write(p []byte) (int, error) {
	time.Sleep(c.latency)
	return c.Conn.Write(p)
}

func TestPurgeQueueRemovesAMessageThatComesDueMeanwhile(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const latency = 100 * time.Millisecond
		b := testenv.Start(t)
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := b.Dial(ctx, network, addr)
			return distantConn{nc, latency}, err
		}}, nil)
		q := e.create("jobs", nil)
		for pause := time.Duration(0); pause < 2*time.Second; pause += latency / 2 {
			must(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("a"), DelaySeconds: 2}))
			testenv.Sleep(pause)
			must(e.PurgeQueue(t.Context(), &sdk.PurgeQueueInput{QueueUrl: q}))
			require.Equal(t, "0 0 0", e.counts(q), "after a pause of %v", pause)
		}
	})
}
