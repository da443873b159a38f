package sqs_test

import (
	"sync"
	"testing"
	"testing/synctest"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestDeletesPassWhileWaitingReceivesFillTheLimits(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil, func(c *sqs.Config) { c.MaxConnections, c.Memory = 10, 2000 })
		q := e.create("jobs", nil)
		e.send(q, "x")
		held := e.one(q)
		receive := func() error {
			_, err := e.ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{QueueUrl: q, WaitTimeSeconds: 20})
			return err
		}
		var waiting sync.WaitGroup
		defer waiting.Wait()
		for range 9 {
			synctest.Wait()
			waiting.Go(func() { _ = receive() }) // the refusal below shows that it waits
		}
		synctest.Wait()
		require.ErrorContains(t, receive(), "--sqs-connections")
		synctest.Wait()
		require.Empty(t, e.hide(q, held, 60))
		synctest.Wait()
		require.Empty(t, e.delete(q, held))
	})
}
