//go:build clients

package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/internal/api/native"
	"github.com/millrace-mq/millrace/internal/testenv/system"
)

var sqsMessages = flag.Int("sqs-messages", 0, "measure SQS beside the HTTP API with this many messages in each round")

const (
	figureClients = 16
	figureRounds  = 3
	figureWaiters = 1000
)

var bareClient = &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: figureClients}}

// received has the fields of both APIs.
type received struct {
	Messages []struct{ Receipt, ReceiptHandle string }
}

// barePost sends an SQS action, or without one a request of the HTTP API. answer may be nil.
func barePost(url, action, body string, answer *received) error {
	r, err := http.NewRequest(http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return err
	}
	if action != "" {
		r.Header.Set("X-Amz-Target", "AmazonSQS."+action)
	}
	response, err := bareClient.Do(r)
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

// rate returns the messages per second with which the clients handle n. step returns how many it handled.
func rate(t *testing.T, n int, step func() (int, error)) float64 {
	var done atomic.Int64
	began := time.Now()
	require.NoError(t, native.Each(figureClients, 1, func(int) error {
		for done.Load() < int64(n) {
			handled, err := step()
			if err != nil {
				return err
			}
			done.Add(int64(handled))
		}
		return nil
	}))
	return float64(done.Load()) / time.Since(began).Seconds()
}

func TestFiguresOfSQS(t *testing.T) {
	if *sqsMessages == 0 {
		t.Skip("runs in make sqs-figures")
	}
	broker := startBroker(t, "--api", anyPort)
	gateway := system.Serve(t, system.Gateway(t), "--addr", broker.Client, "--sqs", anyPort)
	endpoint, topic, value := "http://"+gateway.SQS+"/", "http://"+broker.API+"/v1/topics/web", strings.Repeat("x", 256)
	for _, name := range []string{"web", "jobs", "idle"} {
		require.NoError(t, barePost(endpoint, "CreateQueue", `{"QueueName":"`+name+`"}`, nil))
	}

	answers := make(chan error, figureWaiters)
	for range figureWaiters {
		go func() { answers <- barePost(endpoint+"idle", "ReceiveMessage", `{"WaitTimeSeconds":20}`, nil) }()
	}
	system.Await(t, "the waiting receives", func() bool {
		var queue struct{ Consumers int }
		callAPI(t, broker.API, "/v1/topics/idle/queues/sqs", "", &queue)
		return queue.Consumers == figureWaiters
	})
	waiting, err := gauge.ReadUsage(gateway.Cmd.Process.Pid)
	require.NoError(t, err)
	for range figureWaiters {
		require.NoError(t, barePost(endpoint+"idle", "SendMessage", `{"MessageBody":"x"}`, nil))
		require.NoError(t, <-answers)
	}

	workloads := []struct {
		name          string
		http, sqs     func() (int, error)
		rates, ratios []float64
	}{{
		name: "single sends",
		http: func() (int, error) { return 1, barePost(topic+"/messages", "", value, nil) },
		sqs: func() (int, error) {
			return 1, barePost(endpoint+"jobs", "SendMessage", `{"MessageBody":"`+value+`"}`, nil)
		},
	}, {
		name: "receiving and deleting in tens",
		http: func() (int, error) {
			var got received
			if err := barePost(topic+"/queues/sqs/receive", "", `{"max":10}`, &got); err != nil || len(got.Messages) == 0 {
				return 0, err
			}
			var receipts []string
			for _, m := range got.Messages {
				receipts = append(receipts, `"`+m.Receipt+`"`)
			}
			return len(receipts), barePost(topic+"/queues/sqs/ack", "", `{"receipts":[`+strings.Join(receipts, ",")+`]}`, nil)
		},
		sqs: func() (int, error) {
			var got received
			if err := barePost(endpoint+"jobs", "ReceiveMessage", `{"MaxNumberOfMessages":10}`, &got); err != nil || len(got.Messages) == 0 {
				return 0, err
			}
			var entries []string
			for i, m := range got.Messages {
				entries = append(entries, fmt.Sprintf(`{"Id":"%d","ReceiptHandle":"%s"}`, i, m.ReceiptHandle))
			}
			return len(entries), barePost(endpoint+"jobs", "DeleteMessageBatch", `{"Entries":[`+strings.Join(entries, ",")+`]}`, nil)
		},
	}}
	for range figureRounds {
		for i := range workloads {
			w := &workloads[i]
			ofHTTP, ofSQS := rate(t, *sqsMessages, w.http), rate(t, *sqsMessages, w.sqs)
			w.ratios = append(w.ratios, ofSQS/ofHTTP)
			w.rates = append(w.rates, ofSQS)
		}
	}
	fmt.Print("| work | gateway | ratio to the HTTP API |\n|---|---|---|\n")
	for _, w := range workloads {
		slices.Sort(w.rates)
		slices.Sort(w.ratios)
		fmt.Printf("| %s | %.1f k msg/s | **%.2f** |\n", w.name, w.rates[figureRounds/2]/1000, w.ratios[figureRounds/2])
	}
	fmt.Printf("| %d waiting receives | a peak of %d MiB | |\n", figureWaiters, waiting.RSSPeak>>20)
}
