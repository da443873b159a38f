package sqs_test

import (
	"testing"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestClientMemoryThrottlesNewClientsButNotDeletes(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b, clients := testenv.Start(t), clientmem.Unlimited()
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial, Clients: clients}, nil)
		q := e.create("jobs", nil)
		e.send(q, "job")
		held := e.one(q)

		clients.SetMemoryLimit(0)
		require.Equal(t, "RequestThrottled", errorCode(e.ReceiveMessage(t.Context(), &sdk.ReceiveMessageInput{QueueUrl: q}, once)))
		require.Empty(t, e.delete(q, held))
	})
}
