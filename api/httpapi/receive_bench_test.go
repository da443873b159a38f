package httpapi_test

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// BenchmarkReceiveAndAck measures one job of a single worker that has a backlog, with the broker and the HTTP client.
// A job should take about as many allocations with 256 partitions as with one.
func BenchmarkReceiveAndAck(b *testing.B) {
	for _, partitions := range []int{1, 12, 256} {
		b.Run(fmt.Sprint("partitions=", partitions), func(b *testing.B) {
			broker := brokertest.Start(b, brokertest.Options{Memory: true, Pipe: true})
			_, err := broker.Client().EnsureTopic(b.Context(), "t", client.TopicPartitions(partitions))
			require.NoError(b, err)
			producer, err := broker.Client().NewProducer()
			require.NoError(b, err)
			for i := range b.N {
				require.NoError(b, producer.Async(client.Message{Topic: "t", Partition: client.Partition(uint32(i % partitions))}, nil))
			}
			require.NoError(b, producer.Close(b.Context()))

			listener, err := memnet.Listen("127.0.0.1:0")
			require.NoError(b, err)
			server := httpapi.Start(listener, httpapi.Options{Serve: broker.Server.Serve})
			defer func() { require.NoError(b, server.Shutdown(context.Background())) }()
			worker := &http.Client{Transport: &http.Transport{DialContext: memnet.Dial}}
			defer worker.CloseIdleConnections()
			post := func(verb, body string, reply any) {
				response, err := worker.Post("http://"+server.Addr()+"/v1/topics/t/queues/q"+verb, "application/json", strings.NewReader(body))
				require.NoError(b, err)
				require.Equal(b, http.StatusOK, response.StatusCode)
				require.NoError(b, json.NewDecoder(response.Body).Decode(reply))
				require.NoError(b, response.Body.Close())
			}

			b.ReportAllocs()
			b.ResetTimer()
			for range b.N {
				var received struct{ Messages []struct{ Receipt string } }
				post("/receive?wait=10s", "", &received)
				require.Len(b, received.Messages, 1)
				post("/ack", `{"receipts":["`+received.Messages[0].Receipt+`"]}`, new(struct{}))
			}
			b.StopTimer()
		})
	}
}
