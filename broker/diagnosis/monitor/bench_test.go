//go:build !skiplong

package monitor_test

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// BenchmarkConsole measures one sample, and one refresh of an open tab. Every topic has a queue, and ten have a backlog.
// With -benchtime 20x, 10,000 topics should take as many allocations as 10.
func BenchmarkConsole(b *testing.B) {
	for _, topics := range []int{10, 10_000} {
		b.Run(fmt.Sprint(topics, " topics"), func(b *testing.B) {
			broker := startWithQueues(b, topics)
			m := broker.Server.Monitor()
			b.Run("sample", func(b *testing.B) {
				for b.Loop() {
					b.StopTimer() // every sample adds a point to the histories; in a broker, every third does
					broker.Advance(activity.Step - time.Duration(broker.Now().UnixNano())%activity.Step)
					b.StartTimer()
					m.Sample()
				}
				b.ReportMetric(100*b.Elapsed().Seconds()/float64(b.N)/activity.Interval.Seconds(), "%core")
			})

			l, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(b, err)
			api := httpapi.Start(l, httpapi.Options{Serve: broker.Server.Serve})
			defer func() { require.NoError(b, api.Shutdown(context.Background())) }()
			defer http.DefaultClient.CloseIdleConnections()
			const queue = "/topics/t0/queues/q"
			for _, tab := range [][]string{{"overview", "/overview", "/overview/history"}, {"queue", queue, queue + "/activity", queue + "/history", queue + "/messages"}} {
				b.Run(tab[0], func(b *testing.B) {
					b.ReportAllocs()
					for b.Loop() {
						for _, path := range tab[1:] {
							get(b, "http://"+api.Addr()+"/v1"+path)
						}
					}
				})
			}
		})
	}
}

// BenchmarkPublishWithHistory compares publishing with and without the sampler, beside 10,000 queues. A run must span
// several samples: use -benchtime 30s.
func BenchmarkPublishWithHistory(b *testing.B) {
	broker := startWithQueues(b, 10_000-1) // the default limit on topics, with the one for the load
	c := broker.Client()
	_, err := c.EnsureTopic(b.Context(), "load", client.TopicRetentionBytes(64<<20))
	require.NoError(b, err)
	for _, history := range []string{"off", "on", "on", "off"} { // so that a drift of the machine cancels out
		b.Run("history="+history, func(b *testing.B) {
			if history == "off" {
				defer broker.Server.Monitor().Pause()()
			}
			p, err := c.NewProducer()
			require.NoError(b, err)
			m := client.Message{Topic: "load", Value: make([]byte, 16)}
			for b.Loop() {
				if err := p.Async(m, nil); err != nil {
					b.Fatal(err)
				}
			}
			require.NoError(b, p.Close(b.Context()))
			b.ReportMetric(float64(b.N)/b.Elapsed().Seconds()/1e6, "Mmsg/s")
		})
	}
}

func startWithQueues(b *testing.B, topics int) *brokertest.Broker {
	broker := brokertest.Start(b, brokertest.Options{Memory: true})
	c := broker.Client()
	p, err := c.NewProducer()
	require.NoError(b, err)
	for i := range topics {
		topic := fmt.Sprint("t", i)
		_, err := c.CreateSubscription(b.Context(), topic, protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, false)
		if err == nil && i < 10 {
			_, err = p.Send(b.Context(), client.Message{Topic: topic, Value: []byte("job")})
		}
		require.NoError(b, err)
	}
	require.NoError(b, p.Close(b.Context()))
	return broker
}

func get(b *testing.B, url string) {
	response, err := http.Get(url)
	require.NoError(b, err)
	defer response.Body.Close()
	_, err = io.Copy(io.Discard, response.Body)
	require.NoError(b, err)
	require.Equal(b, http.StatusOK, response.StatusCode, url)
}
