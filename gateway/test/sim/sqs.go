package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"math/rand/v2"
	"net/http"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The access key in keysFile.
const keysFile, accessKey, accessSecret = "testdata/sqs-keys", "SIMULATION", "a-dummy-secret-for-tests"

// sqsWorkload is a standard or FIFO queue, with its senders, workers and dead-letter queue.
type sqsWorkload struct {
	*workload.Env
	gateways      *gateways
	admin         *sqsClient
	native        *workload.Process
	name, letters string // of the queues

	mu      sync.Mutex
	history rules.Queue
}

func newSQS(e *workload.Env) workload.Workload {
	w := &sqsWorkload{Env: e, name: "tasks", letters: "failed"}
	q := &w.history
	if q.FIFO = e.On("sqs.fifo", 50); q.FIFO {
		w.name, w.letters = w.name+".fifo", w.letters+".fifo"
		q.GroupBatches = !e.On("sqs.one_of_a_group", 15)
	}
	q.Visibility = workload.Pick(e.Choices, "sqs.visibility", 50, 2*time.Second, time.Second, 4*time.Second)
	q.MaxReceives = workload.Pick(e.Choices, "sqs.redrive_policy", 60, 0, 1, 2, 2, 3)
	q.Delay = workload.Pick(e.Choices, "sqs.queue_delay", 25, 0, time.Second, 2*time.Second)
	return w
}

func (w *sqsWorkload) newServer(_ *gateway, broker *upstream.Broker, log *slog.Logger) (_ server, err error) {
	config := sqs.Config{Broker: broker, Log: log}
	if w.Auth {
		if config.Keys, err = sqs.LoadKeys(keysFile); err != nil {
			return nil, err
		}
	}
	return sqs.New(config), nil
}

// Start implements Workload.
func (w *sqsWorkload) Start(ctx context.Context) (err error) {
	if w.gateways, err = startGateways(w.Env, "sqs", 9324, w.newServer); err != nil {
		return err
	}
	if w.native, err = w.Connect(ctx, "sqs-native"); err != nil {
		return err
	}
	w.admin = w.newClient("sqs-admin")
	if err := workload.Eventually(ctx, func() error { return w.createQueues(ctx) }); err != nil {
		return err
	}
	for slot := range workload.Pick(w.Choices, "sqs.senders", 50, 1, 2) {
		sender := w.newClient(fmt.Sprint("sender-", slot))
		w.Repeat(sender.name, 600*time.Millisecond, func(ctx context.Context, rng *rand.Rand) { w.send(ctx, sender, rng) })
	}
	for slot := range workload.Pick(w.Choices, "sqs.workers", 80, 1, 2, 3) {
		worker := w.newClient(fmt.Sprint("receiver-", slot))
		w.Go(func(ctx context.Context) {
			for rng := w.Rand(worker.name); workload.Sleep(ctx, workload.Between(rng, 0, 200*time.Millisecond)); {
				w.work(ctx, worker, rng)
			}
		})
	}
	if w.On("sqs.purge", 25) {
		w.Repeat("purge", 4*time.Second, w.purge)
	}
	w.gateways.startFaults()
	return nil
}

// sqsClient is a process with the AWS SDK. It repeats no request, so that the history has each one.
type sqsClient struct {
	*host
	endpoints []*sdk.Client // one for each gateway
	rng       *rand.Rand
}

func (w *sqsWorkload) newClient(name string) *sqsClient {
	c := &sqsClient{host: w.gateways.newClient(name), rng: w.Rand(name + " endpoints")}
	transport := &http.Transport{DialContext: c.dial, DialTLSContext: c.dial}
	context.AfterFunc(c.alive, transport.CloseIdleConnections)
	scheme := "http://"
	if w.gateways.clientTLS != nil {
		scheme = "https://"
	}
	for _, addr := range w.gateways.addrs {
		c.endpoints = append(c.endpoints, sdk.New(sdk.Options{
			BaseEndpoint: new(scheme + addr),
			Region:       "eu-west-1",
			Credentials:  credentials.NewStaticCredentialsProvider(accessKey, accessSecret, ""),
			HTTPClient:   &http.Client{Transport: transport, Timeout: workload.Pick(w.Choices, "sqs.request_timeout", 50, 40*time.Second, 4*time.Second)},
			Retryer:      aws.NopRetryer{},
		}))
	}
	return c
}

// endpoint returns the client of a random gateway, as a load balancer does.
func (c *sqsClient) endpoint() *sdk.Client { return workload.OneOf(c.rng, c.endpoints...) }

func queueURL(name string) *string { return new("http://127.0.0.1/000000000000/" + name) }

func seconds(d time.Duration) int32 { return int32(d / time.Second) }

// finish records the answer to a request. A refusal that SDKs do not repeat breaks a rule, unless it is expected.
func (w *sqsWorkload) finish(call *model.Call, err error, expected ...string) {
	w.mu.Lock()
	defer w.mu.Unlock()
	call.End = w.Now()
	refusal, answered := errors.AsType[smithy.APIError](err)
	switch {
	case err == nil:
		call.Outcome = model.Done
	case !answered, slices.Contains([]string{"ServiceUnavailable", "InternalFailure", "RequestThrottled"}, refusal.ErrorCode()):
	case slices.Contains(expected, refusal.ErrorCode()):
		call.Outcome = model.Refused
	default:
		w.Require(false, "sqs/retriable", "a valid request got %v", err)
	}
}

// begin returns a call that starts now.
func (w *sqsWorkload) begin() model.Call { return model.Call{Start: w.Now(), End: model.Never} }

func (w *sqsWorkload) createQueues(ctx context.Context) error {
	q := &w.history
	create := func(name string, attributes map[string]string) error {
		if q.FIFO {
			attributes["FifoQueue"] = "true"
		}
		_, err := w.admin.endpoint().CreateQueue(ctx, &sdk.CreateQueueInput{QueueName: &name, Attributes: attributes})
		return err
	}
	attributes := map[string]string{"VisibilityTimeout": fmt.Sprint(seconds(q.Visibility)), "DelaySeconds": fmt.Sprint(seconds(q.Delay))}
	if q.FIFO && !q.GroupBatches {
		attributes["MillraceGroupBatches"] = "false"
	}
	if q.MaxReceives > 0 {
		if err := create(w.letters, map[string]string{"VisibilityTimeout": "2"}); err != nil {
			return err
		}
		const policy = `{"deadLetterTargetArn":"arn:aws:sqs:eu-west-1:000000000000:%s","maxReceiveCount":%d}`
		attributes["RedrivePolicy"] = fmt.Sprintf(policy, w.letters, q.MaxReceives)
	}
	if !q.FIFO { // a queue can be added to a topic that exists
		settings := w.TopicSettings(w.name)
		if !w.On("sqs.purge", 25) && settings.Maybe("partitions", 50, "2", "3") {
			if err := settings.CreateTopic(ctx, w.native); err != nil {
				return err
			}
		}
	}
	return create(w.name, attributes)
}

func (w *sqsWorkload) purge(ctx context.Context, _ *rand.Rand) {
	call := new(w.begin())
	w.mu.Lock()
	w.history.Purges = append(w.history.Purges, call)
	w.mu.Unlock()
	_, err := w.admin.endpoint().PurgeQueue(ctx, &sdk.PurgeQueueInput{QueueUrl: queueURL(w.name)})
	w.admin.note("purges, error %v", err)
	w.finish(call, err)
	if err == nil {
		w.Reach("sqs purge")
	}
}

// Drain implements Workload.
func (w *sqsWorkload) Drain(ctx context.Context) error {
	// A message that has just come due may be in no count. So look twice.
	return workload.Eventually(ctx, func() error {
		if err := w.requireEmpty(ctx, w.name); err != nil {
			return err
		}
		workload.Sleep(ctx, time.Second)
		return w.requireEmpty(ctx, w.name)
	})
}

// requireEmpty returns an error while a queue has visible, hidden or delayed messages.
func (w *sqsWorkload) requireEmpty(ctx context.Context, name string) error {
	counts := []types.QueueAttributeName{"ApproximateNumberOfMessages", "ApproximateNumberOfMessagesNotVisible", "ApproximateNumberOfMessagesDelayed"}
	answer, err := w.admin.endpoint().GetQueueAttributes(ctx, &sdk.GetQueueAttributesInput{QueueUrl: queueURL(name), AttributeNames: counts})
	if err != nil {
		return err
	}
	for _, count := range counts {
		if answer.Attributes[string(count)] != "0" {
			workload.Sleep(ctx, time.Second) // requests are expensive
			return fmt.Errorf("queue %s has %v", name, answer.Attributes)
		}
	}
	return nil
}

// Check implements Workload.
func (w *sqsWorkload) Check(ctx context.Context) error {
	if err := w.Drain(ctx); err != nil {
		return err
	}
	steps := []func(context.Context) error{w.readEpochs}
	if w.history.MaxReceives > 0 {
		steps = append(steps, w.takeLetters, w.countLetters)
	}
	for _, step := range steps {
		if err := workload.Eventually(ctx, func() error { return step(ctx) }); err != nil {
			return err
		}
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.Report(w.history.Check(w.Conditions(), w.Now()))
	return nil
}

func (w *sqsWorkload) readEpochs(ctx context.Context) error {
	topic, err := w.native.DescribeTopic(ctx, w.name)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, p := range topic.Partitions {
		if p.Epoch > 0 {
			w.Reach("sqs epoch rose")
			w.history.EpochRose = true
		}
	}
	return err
}

// takeLetters receives and deletes dead letters, until none is left.
func (w *sqsWorkload) takeLetters(ctx context.Context) error {
	for {
		start := w.Now()
		answer, err := w.admin.endpoint().ReceiveMessage(ctx, receiveInput(w.letters, 10, 0))
		if err != nil {
			return err
		}
		if len(answer.Messages) == 0 {
			return w.requireEmpty(ctx, w.letters)
		}
		deletes := &sdk.DeleteMessageBatchInput{QueueUrl: queueURL(w.letters)}
		w.mu.Lock()
		for i, letter := range answer.Messages {
			if m := w.identify(letter); m != nil {
				w.admin.note("finds the dead letter of message %d", m.Number)
				w.Reach("sqs dead letter")
				m.LetterID, m.LetterSought = *letter.MessageId, start
			}
			deletes.Entries = append(deletes.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: letter.ReceiptHandle})
		}
		w.mu.Unlock()
		if _, err := w.admin.endpoint().DeleteMessageBatch(ctx, deletes); err != nil {
			return err
		}
	}
}

// countLetters reads the dead-letter topic with the native client, which also finds the letters that were deleted.
func (w *sqsWorkload) countLetters(ctx context.Context) error {
	counts, offsets := map[string]int{}, map[string]uint64{}
	count := func(r *client.Record) {
		counts[string(r.Value)]++
		offsets[string(r.Value)] = r.Offset
	}
	if err := w.native.ReadAll(ctx, w.letters, count); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, m := range w.history.Messages {
		m.Letters, m.LetterOffset = counts[bodyOf(m)], offsets[bodyOf(m)]
	}
	return nil
}
