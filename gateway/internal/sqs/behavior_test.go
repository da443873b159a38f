package sqs_test

import (
	"context"
	"encoding/base64"
	"errors"
	"net"
	"net/http"
	"slices"
	"strconv"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	smithyhttp "github.com/aws/smithy-go/transport/http"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/broker/node"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/behavior"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

func TestBehaviorOverSQS(t *testing.T) {
	text := func(value string) bool { return value != "" && utf8.ValidString(value) }
	behavior.Run(t, behavior.Interface{
		Column: "SQS",
		Driver: driver{},
		Queue:  "sqs",
		Serve: func(n *node.Node, l net.Listener) {
			s := sqs.New(sqs.Config{Broker: upstream.New(upstream.Config{Addr: n.Addr, Dial: memnet.Dial})})
			go func() { _ = s.Serve(l) }()
			n.StopAPI = s.Shutdown
		},
		Routes: []behavior.Route{
			{Name: "single", Accepts: text, Send: func(ctx context.Context, e behavior.Endpoint, key, value string) error {
				_, err := sdkFor(e).CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: new(behavior.Topic)})
				if err == nil {
					_, err = driver{}.Publish(ctx, e, behavior.Message{Key: key, Value: value})
				}
				return err
			}},
			{Name: "batch", Accepts: text, Send: func(ctx context.Context, e behavior.Endpoint, key, value string) error {
				_, err := sdkFor(e).SendMessageBatch(ctx, &sdk.SendMessageBatchInput{QueueUrl: queueURL,
					Entries: []types.SendMessageBatchRequestEntry{{Id: new("a"), MessageGroupId: &key, MessageBody: &value}}})
				return err
			}},
		},
		Lacks: lacking,
	})
}

var lacking = map[behavior.Feature]string{
	behavior.Streams:    "SQS has only queues",
	behavior.Outages:    "that is up to the program",
	behavior.Matching:   "a queue has no such attribute",
	behavior.Snoozing:   "every receive counts",
	behavior.Statuses:   "SQS has no such action",
	behavior.Priorities: "a send has no such parameter",
	behavior.TTLs:       "a send has no such parameter",
	behavior.Positions:  "a send returns only a MessageId",
	behavior.IDs:        "only FIFO queues take them, and they report neither duplicates nor conflicts",
	behavior.Cancelling: "SQS has no such action",
	behavior.Rejecting:  "SQS has no such action",
	behavior.Redriving:  "a move task needs a dead-letter topic that is a queue; see move_test.go",
	behavior.Fencing:    "an old receipt deletes its message",
	behavior.Releasing:  "every receive counts",
	behavior.FreeStop:   "every receive counts",
	behavior.Reasons:    "a change of visibility has no such parameter",
	behavior.RetryDelay: "a visibility is whole seconds, and the queue's backoff follows it",
}

// driver uses the Go SDK. The nil Driver stands for the features that SQS lacks.
type driver struct{ behavior.Driver }

var queueURL = new("http://localhost/000000000000/" + behavior.Topic)

// sdkFor returns a client of the first gateway that accepts a connection, as behind a load balancer.
func sdkFor(e behavior.Endpoint) *sdk.Client {
	return sdk.New(sdk.Options{BaseEndpoint: new("http://localhost"), Region: "eu-west-1",
		HTTPClient:  &http.Client{Transport: e.Transport()},
		Credentials: credentials.NewStaticCredentialsProvider("KEY", secret, "")}, once)
}

// persist repeats a request that failed without an answer or through the server's fault, until ctx ends.
func persist[T any](ctx context.Context, request func() (T, error)) (T, error) {
	for {
		out, err := request()
		if response, ok := errors.AsType[*smithyhttp.ResponseError](err); err == nil || ok && response.HTTPStatusCode()/100 == 4 {
			return out, err
		}
		select {
		case <-ctx.Done():
			return out, ctx.Err()
		case <-time.After(200 * time.Millisecond):
		}
	}
}

func (driver) Publish(ctx context.Context, e behavior.Endpoint, m behavior.Message) (behavior.Receipt, error) {
	in := &sdk.SendMessageInput{QueueUrl: queueURL, MessageBody: &m.Value, DelaySeconds: int32(m.Delay.Seconds())}
	if m.Key != "" {
		in.MessageGroupId = &m.Key
	}
	if m.Header != "" {
		in.MessageAttributes = map[string]types.MessageAttributeValue{behavior.HeaderName: {DataType: new("String"), StringValue: &m.Header}}
	}
	out, err := sdkFor(e).SendMessage(ctx, in)
	if errorCode(out, err) == "RequestThrottled" {
		err = errors.Join(protocol.Throttled, err)
	}
	return behavior.Receipt{}, err
}

// number returns the sum of numeric attributes of the queue.
func number(ctx context.Context, c *sdk.Client, names ...types.QueueAttributeName) (sum int, err error) {
	out, err := persist(ctx, func() (*sdk.GetQueueAttributesOutput, error) {
		return c.GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{QueueUrl: queueURL, AttributeNames: names})
	})
	if err != nil {
		return 0, err
	}
	for _, value := range out.Attributes {
		sum += must(strconv.Atoi(value))
	}
	return sum, nil
}

func (driver) Purge(ctx context.Context, e behavior.Endpoint, _ string) (uint64, error) {
	n, err := number(ctx, sdkFor(e), "ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible")
	if err == nil {
		_, err = sdkFor(e).PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: queueURL})
	}
	return uint64(n), err
}

// Work receives on the first gateway and settles on the last.
func (driver) Work(ctx context.Context, e behavior.Endpoint, w behavior.Worker) error {
	receiver, reversed := sdkFor(e), behavior.Endpoint{Addrs: slices.Clone(e.Addrs), Dial: e.Dial}
	slices.Reverse(reversed.Addrs)
	visibility, failed := number(ctx, receiver, "VisibilityTimeout")
	drain, cut := context.WithCancel(context.WithoutCancel(ctx))
	defer cut()
	finished, running := make(chan error, w.Slots), 0
	for ctx.Err() == nil && failed == nil {
		if running == w.Slots || len(finished) > 0 {
			select {
			case failed = <-finished:
				running--
			case <-ctx.Done():
			}
			continue
		}
		var got *sdk.ReceiveMessageOutput
		got, failed = persist(ctx, func() (*sdk.ReceiveMessageOutput, error) {
			return receiver.ReceiveMessage(ctx, &sdk.ReceiveMessageInput{QueueUrl: queueURL, MaxNumberOfMessages: int32(w.Slots - running), WaitTimeSeconds: 20,
				MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"}})
		})
		if failed != nil {
			break
		}
		for _, m := range got.Messages {
			running++
			step := w.Start(jobOf(m))
			go func() { finished <- runJob(drain, sdkFor(reversed), w, m, step, time.Duration(visibility)*time.Second) }()
		}
	}
	if errors.Is(failed, context.Canceled) {
		failed = nil
	}
	defer time.AfterFunc(w.Drain, cut).Stop()
	for range running {
		failed = errors.Join(failed, <-finished)
	}
	return failed
}

// jobOf takes the position from the receipt, which applications cannot read.
func jobOf(m types.Message) behavior.Job {
	r, _ := lease.DecodeReceipt(lease.Queue{Topic: behavior.Topic, Name: "sqs"}, *m.ReceiptHandle)
	value := *m.Body
	if _, encoded := m.MessageAttributes["millrace.encoding"]; encoded {
		value = string(must(base64.StdEncoding.DecodeString(value)))
	}
	return behavior.Job{Record: behavior.Record{Partition: r.Partition, Offset: r.Offset, Key: m.Attributes["MessageGroupId"], Value: value},
		Attempt: must(strconv.Atoi(m.Attributes["ApproximateReceiveCount"]))}
}

// runJob abandons the job if drain ends first.
func runJob(drain context.Context, c *sdk.Client, w behavior.Worker, m types.Message, step behavior.Step, visibility time.Duration) (err error) {
	outcome := func(_ any, err error) error {
		if drain.Err() != nil {
			return nil
		}
		return err
	}
	hide := func(d time.Duration) error {
		return outcome(persist(drain, func() (any, error) {
			return c.ChangeMessageVisibility(drain, &sdk.ChangeMessageVisibilityInput{QueueUrl: queueURL, ReceiptHandle: m.ReceiptHandle, VisibilityTimeout: int32(d.Seconds())})
		}))
	}
	if step.Lease > 0 {
		err = hide(step.Lease)
	}
	var extend <-chan time.Time
	if !w.NoExtend {
		extend = time.Tick(visibility / 2)
	}
	for done := time.After(step.Takes); err == nil; {
		select {
		case <-extend:
			err = hide(visibility)
		case <-drain.Done():
			return nil
		case <-done:
			if step.Result == behavior.Fail {
				return hide(0)
			}
			return outcome(persist(drain, func() (any, error) {
				return c.DeleteMessage(drain, &sdk.DeleteMessageInput{QueueUrl: queueURL, ReceiptHandle: m.ReceiptHandle})
			}))
		}
	}
	return err
}
