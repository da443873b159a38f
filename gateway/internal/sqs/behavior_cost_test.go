package sqs_test

import (
	"context"
	"fmt"
	"slices"
	"testing"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"

	"github.com/millrace-mq/millrace/test/testenv/behavior"
)

// entriesPerRequest is the most that SQS allows.
const entriesPerRequest = 10

func TestCostsThroughSQS(t *testing.T) {
	in := behavior.Interface{Driver: driver{}, Queue: "sqs", Lacks: lacking}
	behavior.Measure(t, behavior.Subject{Name: "sqs", Speak: behavior.SQS, Interface: in,
		Batch: sendInBatches, Consume: consumeInBatches})
}

func sendInBatches(ctx context.Context, e behavior.Endpoint, messages []behavior.Message) error {
	c := sdkFor(e)
	for chunk := range slices.Chunk(messages, entriesPerRequest) {
		in := &sdk.SendMessageBatchInput{QueueUrl: queueURL}
		for i, m := range chunk {
			in.Entries = append(in.Entries, types.SendMessageBatchRequestEntry{Id: new(fmt.Sprint(i)),
				MessageGroupId: &m.Key, MessageBody: &m.Value, DelaySeconds: int32(m.Delay.Seconds())})
		}
		out, err := c.SendMessageBatch(ctx, in)
		if err != nil {
			return err
		}
		if len(out.Failed) > 0 {
			return fmt.Errorf("an entry has failed with %s", *out.Failed[0].Code)
		}
	}
	return nil
}

func consumeInBatches(ctx context.Context, e behavior.Endpoint, l behavior.Load) error {
	c := sdkFor(e)
	receive := &sdk.ReceiveMessageInput{QueueUrl: queueURL, MaxNumberOfMessages: entriesPerRequest, WaitTimeSeconds: 20,
		MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"}}
	for left := l.Deliveries; left > 0; {
		got, err := c.ReceiveMessage(ctx, receive)
		if err == nil {
			left -= len(got.Messages)
			err = settleInBatches(ctx, c, l, got.Messages)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func settleInBatches(ctx context.Context, c *sdk.Client, l behavior.Load, messages []types.Message) (err error) {
	done := &sdk.DeleteMessageBatchInput{QueueUrl: queueURL}
	failed := &sdk.ChangeMessageVisibilityBatchInput{QueueUrl: queueURL}
	for i, m := range messages {
		id, job := new(fmt.Sprint(i)), jobOf(m)
		if l.StepOf(job.Value, job.Attempt).Result == behavior.Fail {
			entry := types.ChangeMessageVisibilityBatchRequestEntry{Id: id, ReceiptHandle: m.ReceiptHandle}
			failed.Entries = append(failed.Entries, entry)
		} else {
			entry := types.DeleteMessageBatchRequestEntry{Id: id, ReceiptHandle: m.ReceiptHandle}
			done.Entries = append(done.Entries, entry)
		}
	}
	if len(done.Entries) > 0 {
		_, err = c.DeleteMessageBatch(ctx, done)
	}
	if len(failed.Entries) > 0 && err == nil {
		_, err = c.ChangeMessageVisibilityBatch(ctx, failed)
	}
	return err
}
