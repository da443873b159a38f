package behavior

import (
	"context"
	"encoding/json"
	"net/url"
	"strings"
	"testing"
)

func TestCostsOverHTTP(t *testing.T) {
	const queuePath = topicPath + "/queues/QUEUE"
	Measure(t, Subject{
		Name:      "http",
		Speak:     HTTP,
		Interface: Interface{Driver: httpDriver{}, Status: statusOverHTTP, Declare: declareOverHTTP, Flows: true},
		Batch:     batchOverHTTP,
		Atomic: func(ctx context.Context, e Endpoint, messages []Message) error {
			return post("/v1/transactions", transactionOf(messages)).call(ctx, e, nil)
		},
		Consume: consumeOverHTTP,
		Lists: map[Feature]Lister{
			ListWaiting:  listOverHTTP("messages", queuePath+"/messages?limit=1000"),
			ListMatching: listOverHTTP("messages", queuePath+"/messages?limit=1000&match="+url.QueryEscape(RareFilter)),
			ListFinished: listOverHTTP("jobs", queuePath+"/finished?limit=1000"),
			ListDead:     listOverHTTP("dead_letters", topicPath+"/dead-letters?limit=1000"),
			ListDelayed:  listOverHTTP("messages", topicPath+"/delayed/messages?limit=1000"),
			ListTraced:   listOverHTTP("events", topicPath+"/trace?key="+SoughtKey),
			ListFound:    listOverHTTP("matches", "/v1/search?key="+SoughtKey),
			ListQueues:   listOverHTTP("queues", topicPath+"/queues?limit=1000"),
			ListTopics:   listOverHTTP("topics", "/v1/topics?limit=1000"),
		},
	})
}

func batchOverHTTP(ctx context.Context, e Endpoint, messages []Message) error {
	path := topicPath + "/messages"
	if delay := messages[0].Delay; delay > 0 {
		path += "?delay=" + delay.String()
	}
	return request{"POST", path, JSONLines(messages), headers{"Content-Type": "application/x-ndjson"}}.call(ctx, e, nil)
}

func transactionOf(messages []Message) fields {
	var list []fields
	for _, m := range messages {
		list = append(list, fields{"topic": Topic, "key": m.Key, "value": m.Value})
	}
	return fields{"messages": list}
}

// consumeOverHTTP settles its jobs and leases the next ones in one request.
func consumeOverHTTP(ctx context.Context, e Endpoint, l Load) error {
	path := topicPath + "/queues/" + l.Queue
	var items []fields
	for left := l.Deliveries; left > 0 || len(items) > 0; {
		next := post(path+"/receive", fields{"max": l.Slots, "wait": "20s"})
		if len(items) > 0 {
			next = post(path+"/settle", fields{"max": l.Slots, "items": items})
		}
		var got struct{ Messages []leased }
		if err := next.call(ctx, e, &got); err != nil {
			return err
		}
		items, left = nil, left-len(got.Messages)
		for _, m := range got.Messages {
			if _, err := m.parts(ctx, e, l.Queue, 1000); err != nil {
				return err
			}
			verb, item := settlementOf(Worker{}, l.StepOf(m.Value, m.Attempt))
			item["action"], item["receipt"] = verb, m.Receipt
			items = append(items, item)
		}
	}
	return nil
}

// listOverHTTP counts the elements of a field in all pages. The path has a query.
func listOverHTTP(field, path string) Lister {
	return func(ctx context.Context, e Endpoint, queue string) (n int, err error) {
		for after := ""; ; {
			var page map[string]json.RawMessage
			get := request{method: "GET", path: strings.Replace(path, "QUEUE", queue, 1) + after}
			if err := get.call(ctx, e, &page); err != nil {
				return n, err
			}
			var items []struct{}
			err = json.Unmarshal(page[field], &items)
			n += len(items)
			if err != nil || page["next"] == nil {
				return n, err
			}
			var next string
			if err := json.Unmarshal(page["next"], &next); err != nil {
				return n, err
			}
			after = "&after=" + url.QueryEscape(next)
		}
	}
}
