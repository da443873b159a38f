package waits

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"net/http"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Work runs that many handlers on a queue. Each job takes the given time.
func (l *Load) Work(queue string, c *client.Client, handlers int, job time.Duration) {
	l.Consume(queue, func(ctx context.Context, arrived func(string)) error {
		q, err := c.Queue(Topic, queue)
		if err != nil {
			return err
		}
		return q.Work(ctx, handlers, func(_ context.Context, d *client.Delivery) error {
			arrived(string(d.Value))
			time.Sleep(job)
			return nil
		})
	})
}

// Read reads the topic from its start.
func (l *Load) Read(name string, c *client.Client) {
	l.Consume(name, func(ctx context.Context, arrived func(string)) error {
		for record, err := range c.Read(ctx, Topic, client.From(protocol.Start)) {
			if err != nil {
				return err
			}
			arrived(string(record.Value))
		}
		return nil
	})
}

// Join runs the only member of a group.
func (l *Load) Join(group string, c *client.Client) {
	l.Consume(group, func(ctx context.Context, arrived func(string)) error {
		g, err := c.JoinGroup(group, []string{Topic}, client.InitialPosition(protocol.Start))
		if err != nil {
			return err
		}
		for batch, err := range g.Batches(ctx) {
			if err != nil {
				return err
			}
			for record := range batch.Records() {
				arrived(string(record.Value))
			}
		}
		return nil
	})
}

// API is the HTTP API of a cluster.
type API struct {
	Client *http.Client
	URLs   []string // of the nodes, with any user name and password
}

// post sends a request to one node after another, until it succeeds or ctx ends.
func post[Request, Response any](ctx context.Context, api API, path string, request Request, response *Response) error {
	body, err := json.Marshal(request)
	if err != nil {
		return err
	}
	for attempt := 0; ; attempt++ {
		url := api.URLs[attempt%len(api.URLs)] + path
		r, err := http.NewRequestWithContext(ctx, http.MethodPost, url, bytes.NewReader(body))
		if err != nil {
			return err
		}
		if answer, err := api.Client.Do(r); err == nil {
			err = errors.Join(json.NewDecoder(answer.Body).Decode(response), answer.Body.Close())
			if err == nil && answer.StatusCode < http.StatusInternalServerError {
				return nil
			}
		}
		if err := concurrent.Sleep(ctx, 20*time.Millisecond); err != nil {
			return err
		}
	}
}

// WorkOverHTTP receives from an existing queue with one request at a time. Like the Python and TypeScript clients, it
// acknowledges in the background.
func (l *Load) WorkOverHTTP(queue string, api API) {
	path := "/v1/topics/" + Topic + "/queues/" + queue
	l.Consume(queue, func(ctx context.Context, arrived func(string)) error {
		var acks sync.WaitGroup
		defer api.Client.CloseIdleConnections()
		defer acks.Wait()
		for {
			var leased struct {
				Messages []struct{ Receipt, Value string }
				Detail   string // of a refusal
			}
			if err := post(ctx, api, path+"/receive", json.RawMessage(`{"max":100,"wait":"20s"}`), &leased); err != nil {
				return err
			}
			if leased.Messages == nil {
				return errors.New(leased.Detail)
			}
			var receipts []string
			for _, m := range leased.Messages {
				arrived(m.Value)
				receipts = append(receipts, m.Receipt)
			}
			acks.Go(func() {
				_ = post(ctx, api, path+"/ack", map[string][]string{"receipts": receipts}, new(struct{})) // it fails only when ctx ends
			})
		}
	})
}
