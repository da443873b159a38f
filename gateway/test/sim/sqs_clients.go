package sim

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/aws/aws-sdk-go-v2/aws"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/aws/smithy-go"

	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// numberAttribute repeats the number of a message, which also begins its body.
const numberAttribute = "number"

func bodyOf(m *rules.Message) string {
	return fmt.Sprint(m.Number, " ", strings.Repeat("é", m.Number%5*300))
}

// identify returns the message that was received, or nil if it was not sent like this. The caller holds mu.
func (w *sqsWorkload) identify(received types.Message) *rules.Message {
	number, err := strconv.Atoi(aws.ToString(received.MessageAttributes[numberAttribute].StringValue))
	intact := err == nil && number >= 0 && number < len(w.history.Messages)
	if intact {
		m := w.history.Messages[number]
		intact = *received.Body == bodyOf(m) && received.Attributes["MessageGroupId"] == m.Group
	}
	if !w.Require(intact, "sqs/content", "nobody sent the message %.40q with %v", *received.Body, received.Attributes) {
		return nil
	}
	return w.history.Messages[number]
}

// send sends a batch. In a FIFO queue it repeats the batch after a failure, and sometimes an earlier message.
func (w *sqsWorkload) send(ctx context.Context, c *sqsClient, rng *rand.Rand) {
	q := &w.history
	var batch []*rules.Message
	w.mu.Lock()
	if q.FIFO && len(q.Messages) > 0 && rng.IntN(4) == 0 && w.On("sqs.duplicates", 80) {
		w.Reach("sqs duplicate")
		batch = append(batch, workload.OneOf(rng, q.Messages...))
	}
	for range 1 + rng.IntN(4) {
		m := &rules.Message{Number: len(q.Messages), Delay: q.Delay}
		switch {
		case q.FIFO:
			m.Group = fmt.Sprint("group-", rng.IntN(4))
		case rng.IntN(3) == 0 && w.On("sqs.delays", 60):
			m.Delay = workload.OneOf(rng, time.Second, 3*time.Second)
		}
		q.Messages, batch = append(q.Messages, m), append(batch, m)
	}
	w.mu.Unlock()
	for !w.sendBatch(ctx, c, batch) && q.FIFO && workload.Sleep(ctx, 500*time.Millisecond) {
	}
}

// sendBatch reports whether all messages were confirmed.
func (w *sqsWorkload) sendBatch(ctx context.Context, c *sqsClient, batch []*rules.Message) bool {
	input := &sdk.SendMessageBatchInput{QueueUrl: queueURL(w.name)}
	sends := make([]*rules.Send, len(batch))
	w.mu.Lock()
	for i, m := range batch {
		number := new(strconv.Itoa(m.Number))
		entry := types.SendMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), MessageBody: new(bodyOf(m)),
			MessageAttributes: map[string]types.MessageAttributeValue{numberAttribute: {DataType: new("Number"), StringValue: number}}}
		if w.history.FIFO {
			entry.MessageGroupId, entry.MessageDeduplicationId = &m.Group, number
		} else if m.Delay != w.history.Delay {
			entry.DelaySeconds = seconds(m.Delay)
		}
		input.Entries = append(input.Entries, entry)
		sends[i] = &rules.Send{Call: w.begin(), Batch: batch[len(batch)-1].Number}
		m.Sends = append(m.Sends, sends[i])
	}
	w.mu.Unlock()

	answer, err := c.endpoint().SendMessageBatch(ctx, input)
	if err != nil {
		answer = &sdk.SendMessageBatchOutput{}
	}
	w.mu.Lock()
	for _, entry := range answer.Successful {
		sends[entryIndex(entry.Id)].ID = *entry.MessageId
	}
	w.mu.Unlock()
	for i, err := range entryErrors(len(batch), answer.Failed, err) {
		c.note("sends message %d %s with a delay of %v, error %v", batch[i].Number, batch[i].Group, batch[i].Delay, err)
		w.finish(&sends[i].Call, err)
	}
	return len(answer.Successful) == len(batch)
}

func entryIndex(id *string) int {
	index, err := strconv.Atoi(*id)
	if err != nil {
		panic("a response has the unknown entry " + *id)
	}
	return index
}

// entryErrors returns the error of each entry of a batch.
func entryErrors(entries int, failed []types.BatchResultErrorEntry, ofRequest error) []error {
	errs := make([]error, entries)
	for i := range errs {
		errs[i] = ofRequest
	}
	for _, f := range failed {
		errs[entryIndex(f.Id)] = &smithy.GenericAPIError{Code: *f.Code, Message: aws.ToString(f.Message)}
	}
	return errs
}

func receiveInput(queue string, limit, waitSeconds int32) *sdk.ReceiveMessageInput {
	return &sdk.ReceiveMessageInput{QueueUrl: queueURL(queue), MaxNumberOfMessages: limit, WaitTimeSeconds: waitSeconds,
		MessageAttributeNames: []string{"All"}, MessageSystemAttributeNames: []types.MessageSystemAttributeName{"All"}}
}

// receipt is a message that a worker has received.
type receipt struct {
	*rules.Receive
	message *rules.Message
	handle  *string
}

// receive returns no messages after an error.
func (w *sqsWorkload) receive(ctx context.Context, c *sqsClient, rng *rand.Rand) (receipts []receipt) {
	input, visibility := receiveInput(w.name, workload.OneOf[int32](rng, 1, 3, 10, 10), 3), w.history.Visibility
	if rng.IntN(5) == 0 {
		visibility = workload.OneOf(rng, time.Second, 3*time.Second)
		input.VisibilityTimeout = seconds(visibility)
	}
	call := w.begin()
	answer, err := c.endpoint().ReceiveMessage(ctx, input)
	w.finish(&call, err)
	if err != nil {
		c.note("cannot receive: %v", err)
		workload.Sleep(ctx, 500*time.Millisecond)
		return nil
	}
	w.Require(len(answer.Messages) <= int(input.MaxNumberOfMessages), "sqs/max-messages", "%s got %d messages", c.name, len(answer.Messages))
	w.mu.Lock()
	defer w.mu.Unlock()
	response := &rules.Response{Limit: int(input.MaxNumberOfMessages)}
	for _, received := range answer.Messages {
		m := w.identify(received)
		if m == nil {
			continue
		}
		count, _ := strconv.Atoi(received.Attributes["ApproximateReceiveCount"]) // 0 fails the model's check
		c.note("receives message %d for %v, count %d", m.Number, visibility, count)
		if w.history.FIFO && slices.ContainsFunc(response.Messages, func(earlier *rules.Message) bool { return earlier.Group == m.Group }) {
			w.Reach("sqs batch of a group")
		}
		response.Messages = append(response.Messages, m)
		r := &rules.Receive{Call: call, Response: response, ID: *received.MessageId, Count: count, Visibility: visibility}
		m.Receives = append(m.Receives, r)
		receipts = append(receipts, receipt{r, m, received.ReceiptHandle})
	}
	return receipts
}

// work receives messages, and deletes most of them. Under load, it is sometimes slow or gives them up.
func (w *sqsWorkload) work(ctx context.Context, c *sqsClient, rng *rand.Rand) {
	receipts := w.receive(ctx, c, rng)
	if len(receipts) == 0 {
		return
	}
	if w.history.FIFO { // so that it changes any message of a group, and deletes them in any order
		rng.Shuffle(len(receipts), func(i, j int) { receipts[i], receipts[j] = receipts[j], receipts[i] })
	}
	if visibility := receipts[0].Visibility; w.Loaded() {
		switch rng.IntN(12) {
		case 0: // its receipts are late, or only just in time
			w.Reach("sqs late receipt")
			workload.Sleep(ctx, workload.Between(rng, visibility*3/4, 2*visibility))
		case 1: // it extends the timeout, perhaps too late, and uses the time
			workload.Sleep(ctx, workload.Between(rng, visibility/2, visibility*5/4))
			w.changeVisibility(ctx, c, receipts[0], 3*time.Second)
			workload.Sleep(ctx, 2*time.Second)
		case 2:
			w.changeVisibility(ctx, c, receipts[0], workload.OneOf(rng, 0, time.Second))
			receipts = receipts[1:]
		default:
			workload.Sleep(ctx, workload.Between(rng, 0, 200*time.Millisecond))
		}
	}
	var done []receipt
	for _, r := range receipts {
		alwaysFails := w.history.MaxReceives > 0 && r.message.Number%11 == 4
		if !alwaysFails && (!w.Loaded() || rng.IntN(10) > 0) {
			done = append(done, r)
		}
	}
	if len(done) > 0 {
		w.delete(ctx, c, done)
	}
}

// lateReceipt is the error for a receipt that can no longer be used.
const lateReceipt = "InvalidParameterValue"

func (w *sqsWorkload) changeVisibility(ctx context.Context, c *sqsClient, r receipt, timeout time.Duration) {
	change := &rules.Change{Call: w.begin(), Visibility: timeout}
	w.mu.Lock()
	r.Changes = append(r.Changes, change)
	w.mu.Unlock()
	input := &sdk.ChangeMessageVisibilityInput{QueueUrl: queueURL(w.name), ReceiptHandle: r.handle, VisibilityTimeout: seconds(timeout)}
	_, err := c.endpoint().ChangeMessageVisibility(ctx, input)
	c.note("hides message %d for %v, error %v", r.message.Number, timeout, err)
	w.finish(&change.Call, err)
	if err == nil {
		w.Reach("sqs visibility change")
	}
}

func (w *sqsWorkload) delete(ctx context.Context, c *sqsClient, receipts []receipt) {
	input := &sdk.DeleteMessageBatchInput{QueueUrl: queueURL(w.name)}
	w.mu.Lock()
	for i, r := range receipts {
		input.Entries = append(input.Entries, types.DeleteMessageBatchRequestEntry{Id: new(strconv.Itoa(i)), ReceiptHandle: r.handle})
		r.Delete = new(w.begin())
	}
	w.mu.Unlock()
	answer, err := c.endpoint().DeleteMessageBatch(ctx, input)
	if err != nil {
		answer = &sdk.DeleteMessageBatchOutput{}
	}
	for i, err := range entryErrors(len(receipts), answer.Failed, err) {
		c.note("deletes message %d, error %v", receipts[i].message.Number, err)
		w.finish(receipts[i].Delete, err, lateReceipt)
	}
}
