package sqs_test

import (
	"strings"
	"testing"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/client"
)

func TestRequestsAndErrorsAreCountedByAction(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		q := e.create("jobs", nil)
		e.send(q, "a")
		require.NotEmpty(t, errorCode(e.SendMessage(t.Context(), &sdk.SendMessageInput{QueueUrl: new("missing"), MessageBody: new("b")})))
		must(e.DeleteMessageBatch(t.Context(), &sdk.DeleteMessageBatchInput{QueueUrl: q, Entries: []types.DeleteMessageBatchRequestEntry{
			{Id: new("1"), ReceiptHandle: new("wrong")},
			{Id: new("2"), ReceiptHandle: new("wrong")},
			{Id: new("3"), ReceiptHandle: e.one(q).ReceiptHandle},
		}}))
		e.post("/", "Action=Invented")

		var scraped strings.Builder
		out := metrics.NewWriter(&scraped, nil)
		e.server.WriteMetrics(out)
		must(out.Close())
		for _, line := range []string{
			`requests_total{action="SendMessage"} 2`,
			`requests_total{action="DeleteMessageBatch"} 1`,
			`requests_total{action="unknown"} 1`,
			`errors_total{action="SendMessage",error="AWS.SimpleQueueService.NonExistentQueue"} 1`,
			`errors_total{action="SendMessage",error="ServiceUnavailable"} 0`,
			`errors_total{action="DeleteMessageBatch",error="ReceiptHandleIsInvalid"} 2`,
			`errors_total{action="unknown",error="InvalidAction"} 1`,
		} {
			require.Contains(t, scraped.String(), "millrace_gateway_sqs_"+line+"\n")
		}
		require.NotContains(t, scraped.String(), "Invented")
	})
}
