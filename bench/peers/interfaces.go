package main

import (
	"fmt"
	"math"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

var httpRows = []row{
	{"http-single", "single publishes on 64 connections", plain(Requests, peer.Default, peer.HTTPAPI.Name), plain(Requests, peer.Default, peer.EmptyHandler.Name), "an empty `net/http` handler", 0.6},
	{"http-batch", "JSON Lines batches of 1,000", plain(Bulk, peer.Default, peer.HTTPAPI.Name), plain(Bulk, peer.Default, peer.RawRedis.Name), "pipelined Redis XADD", 1},
}

var sqsRows = []row{
	sqsRow("sqs-send", "single sends on 64 connections", Waiting),
	sqsRow("sqs-receive", "receiving and deleting in tens on 16 connections", Handle),
}

func sqsRow(name, text string, item Item) row {
	return row{name, text, plain(item, peer.Strongest, peer.SQSGateway.Name), plain(item, peer.Strongest, peer.HTTPQueue.Name), "the HTTP API", 0.6}
}

// kafkaRows compare franz-go through the gateway with franz-go on the null server, and with the Go client.
func kafkaRows() (rows []row) {
	add := func(item Item, text string, null peer.Maker) {
		for _, n := range []int{1, 12} {
			on := func(name string) side { return side{item: item, level: peer.Strongest, partitions: n, peer: name} }
			name, text, ours := fmt.Sprintf("kafka-%s-%d", item, n), text+", "+count(n, "partition"), on(peer.KafkaGateway.Name)
			rows = append(rows, row{name, text, ours, on(null.Name), "null server", 0}, row{name + "-go", text, ours, on("millrace"), "Go client", 0})
		}
	}
	add(Async, "ten producers, flushes of 100", peer.NullKafkaSink)
	add(Pipelined, "one pipelined producer", peer.NullKafkaSink)
	add(PipelinedRead, "one consumer reads a backlog", peer.NullKafka)
	add(Echo, "from a publish to a waiting consumer", peer.NullKafka)
	return rows
}

// echo connects a producer and a consumer. Each call of the result publishes one message at a time during window, and
// measures the time until each arrives.
func echo(p driver, window time.Duration) (func(*Result) error, error) {
	const warmUp = 100 // messages, which reach every partition
	send, err := flushing(p).Batch(0)
	if err != nil {
		return nil, err
	}
	arrived, failed := make(chan time.Time, 1), make(chan error, 1)
	go func() { failed <- p.(peer.Reader).Read(math.MaxInt, func([]byte) { arrived <- time.Now() }) }()
	message := [][]byte{payload(messageSize, 0)}
	one := func(h *gauge.Histogram) error {
		began := time.Now()
		if err := send(message); err != nil {
			return err
		}
		select {
		case at := <-arrived:
			h.Record(int64(at.Sub(began)))
			return nil
		case err := <-failed:
			return err
		}
	}
	for i := 0; i < warmUp && err == nil; i++ {
		err = one(new(gauge.Histogram))
	}
	return func(r *Result) (err error) {
		var h gauge.Histogram
		for end := time.Now().Add(window); err == nil && (r.Messages == 0 || time.Now().Before(end)); r.Messages++ {
			err = one(&h)
		}
		r.LatencyUS = new(h.Latency())
		return err
	}, err
}
