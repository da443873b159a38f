package peer

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// This file uses a queue with net/http, through the broker's HTTP API or through the SQS gateway.

// name is that of the queue which the gateway uses.
const name = "sqs"

// WebQueue is the queue of a topic.
type WebQueue struct {
	HTTP    *http.Client
	API     string // address of the HTTP API
	Gateway string // address of the SQS gateway; if set, requests go there instead
	Topic   string
}

// received has the fields of both APIs.
type received struct {
	Messages []struct{ Receipt, ReceiptHandle string }
}

// Create adds the queue to the topic.
func (q WebQueue) Create() error {
	if q.Gateway != "" {
		return q.post("CreateQueue", `{"QueueName":"`+q.Topic+`"}`, nil)
	}
	return q.post("/queues", `{"name":"`+name+`"}`, nil)
}

// Send returns when a message is acknowledged.
func (q WebQueue) Send(value []byte) error {
	if q.Gateway == "" {
		return q.post("/messages", string(value), nil)
	}
	request, err := json.Marshal(struct{ MessageBody string }{string(value)})
	if err != nil {
		return err
	}
	return q.post("SendMessage", string(request), nil)
}

// Work runs workers until ctx ends. Each receives up to batch messages in one request, and acknowledges them in another.
func (q WebQueue) Work(ctx context.Context, workers, batch int, handle func()) error {
	errs := make([]error, workers)
	concurrent.Range(workers, workers, func(i int) {
		for ctx.Err() == nil && errs[i] == nil {
			errs[i] = q.handleBatch(batch, handle)
		}
	})
	return errors.Join(errs...)
}

func (q WebQueue) handleBatch(batch int, handle func()) error {
	receive, request := "/queues/"+name+"/receive", `{"max":%d,"wait":"100ms"}`
	ack, list := "/queues/"+name+"/ack", "receipts"
	if q.Gateway != "" {
		receive, request = "ReceiveMessage", `{"MaxNumberOfMessages":%d}`
		ack, list = "DeleteMessageBatch", "Entries"
	}
	var got received
	if err := q.post(receive, fmt.Sprintf(request, batch), &got); err != nil || len(got.Messages) == 0 {
		return err
	}
	entries := make([]string, len(got.Messages))
	for i, m := range got.Messages {
		handle()
		entries[i] = `"` + m.Receipt + `"`
		if q.Gateway != "" {
			entries[i] = fmt.Sprintf(`{"Id":"%d","ReceiptHandle":"%s"}`, i, m.ReceiptHandle)
		}
	}
	return q.post(ack, `{"`+list+`":[`+strings.Join(entries, ",")+`]}`, nil)
}

// post sends an SQS action, or a request to a path below the topic. answer may be nil.
func (q WebQueue) post(action, body string, answer *received) error {
	url, header := "http://"+q.API+"/v1/topics/"+q.Topic+action, http.Header{}
	if q.Gateway != "" {
		url = "http://" + q.Gateway + "/" + q.Topic
		header.Set("X-Amz-Target", "AmazonSQS."+action)
	}
	r, err := http.NewRequest(http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	r.Header = header
	response, err := q.HTTP.Do(r)
	if err != nil {
		return err
	}
	defer response.Body.Close()
	text, err := io.ReadAll(response.Body)
	if err != nil || response.StatusCode/100 != 2 || bytes.Contains(text, []byte("SenderFault")) {
		return errors.Join(err, fmt.Errorf("%s: %s", response.Status, text))
	}
	if answer == nil {
		return nil
	}
	return json.Unmarshal(text, answer)
}
