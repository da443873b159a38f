package sqs_test

import (
	"context"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/service/sqs"

	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/waits"
)

func TestWorkersReceiveBesideABadNode(t *testing.T) {
	waits.BesideABadNode(t, time.Second, func(t *testing.T, c *clustertest.Cluster) func(*waits.Load) {
		e := serve(t, via(c, c.Nodes[0]), nil)
		q := e.create(waits.Topic, map[string]string{"VisibilityTimeout": "600"})
		work := func(ctx context.Context, arrived func(string)) error {
			for {
				out, err := e.ReceiveMessage(ctx, &sqs.ReceiveMessageInput{QueueUrl: q, MaxNumberOfMessages: 10, WaitTimeSeconds: 20})
				if err != nil {
					return err
				}
				for _, m := range out.Messages {
					arrived(*m.Body)
				}
			}
		}
		return func(load *waits.Load) {
			for range 4 {
				load.Consume("SQS workers", work)
			}
		}
	})
}
