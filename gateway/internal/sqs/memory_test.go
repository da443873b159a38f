package sqs_test

import (
	"testing"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestAFullMemoryBudgetRefusesOnlyWhatAddsState(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)
		standard, fifo := e.create("standard", nil), e.create("ordered.fifo", map[string]string{"FifoQueue": "true"})
		sendFIFO := func(id string) string {
			return errorCode(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: fifo, MessageBody: &id, MessageGroupId: &id, MessageDeduplicationId: &id}))
		}
		require.Empty(t, sendFIFO("old"))
		b.Broker.Reconfigure(broker.Live{StateBytes: 1})

		_, err := e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: standard, MessageBody: new("later"), DelaySeconds: 60})
		require.Equal(t, "OverLimit", errorCode(0, err))
		require.ErrorContains(t, err, "no room for more delayed messages")
		require.Equal(t, "OverLimit", sendFIFO("new"))
		require.Equal(t, "OverLimit", errorCode(e.CreateQueue(t.Context(), &sdk.CreateQueueInput{QueueName: new("new")})))

		require.Empty(t, sendFIFO("old"))
		e.send(standard, "now")
		require.Empty(t, e.delete(standard, e.one(standard)))
		require.Empty(t, e.delete(fifo, e.one(fifo)))
	})
}
