// Package kafkabench measures millrace beside Apache Kafka, in alternating turns.
package kafkabench

import (
	"fmt"
	"slices"
)

// Side is a server and the client that drives it.
type Side string

// The sides. millrace calls fsync on all of its own.
const (
	Kafka      Side = "kafka"       // with its default of no fsync
	KafkaFsync Side = "kafka-fsync" // the same processes, and a topic with flush.messages=1
	Go         Side = "go"          // the broker and the Go client
	GoTLS      Side = "go-tls"      // the same over TLS, in a row whose other sides have none
	Gateway    Side = "gateway"     // the broker, the gateway, and the client that drives Kafka
)

type kind int

const (
	streaming kind = iota // producers do not wait
	waiting               // each producer waits after a batch
	echoing               // one producer waits until a consumer has its message
	sharing               // a share group consumes a backlog
	tools                 // Kafka's performance tools
)

// Row is a load.
type Row struct {
	Name     string
	Text     string
	ReadText string // empty if reading the data back is not measured
	Nodes    int

	kind         kind
	partitions   int
	clients      int
	size         int // bytes of a value
	batch        int // messages that a producer sends in one step
	compressed   bool
	tls          bool
	smallBatches bool // the Java client's limit of 16 KiB, instead of franz-go's 1 MB
	sides        []Side
}

// Rows returns all rows in the order in which they run, with those of one node first.
func Rows() []Row {
	four := []Side{Kafka, KafkaFsync, Go, Gateway}
	two := []Side{Kafka, Gateway}
	stream := func(name, text, readText string, size int) Row {
		return Row{Name: name, Text: text, ReadText: readText, kind: streaming, partitions: 16, clients: 2, size: size, batch: 256, sides: four}
	}
	batches := func(partitions int, text string) Row {
		return Row{Name: fmt.Sprint("batches-", partitions), Text: "batches, " + text, kind: waiting, partitions: partitions, clients: 10, size: 100, batch: 100, sides: four}
	}
	share := func(consumers int, text string) Row {
		return Row{Name: fmt.Sprint("share-", consumers), Text: "share group, " + text, kind: sharing, partitions: 12, clients: consumers, size: 100, smallBatches: true, sides: two}
	}
	singles := Row{Name: "singles", Text: "single messages", kind: waiting, partitions: 12, clients: 64, size: 100, batch: 1, sides: []Side{Kafka, KafkaFsync, Go, GoTLS, Gateway}}
	echo := Row{Name: "echo", Text: "round trips", kind: echoing, partitions: 12, clients: 1, size: 100, batch: 1, sides: four}
	twelve := batches(12, "12 partitions")
	small := stream("stream-100", "streaming 100 B", "", 100)
	large := stream("stream-1k", "streaming 1 KiB", "reading 1 KiB", 1024)
	lz4 := stream("lz4", "streaming 1 KiB, LZ4", "reading 1 KiB, LZ4", 1024)
	lz4.compressed = true
	secure := stream("lz4-tls", "streaming 1 KiB, LZ4, TLS", "reading 1 KiB, LZ4, TLS", 1024)
	secure.compressed, secure.tls = true, true
	java := stream("tools", "`kafka-producer-perf-test`", "`kafka-consumer-perf-test`", 1024)
	java.kind, java.smallBatches, java.sides = tools, true, two

	// Small requests come first, because the JVM compiles a method after a number of calls.
	rows := []Row{singles, batches(1, "1 partition"), twelve, batches(120, "120 partitions"), echo, small, large, lz4, secure,
		share(1, "1 consumer"), share(16, "16 consumers"), java}
	for i := range rows {
		rows[i].Nodes = 1
	}
	for _, r := range []Row{singles, twelve, small, large, lz4} {
		r.Name, r.ReadText, r.Nodes, r.sides = "cluster-"+r.Name, "", 3, four
		rows = append(rows, r)
	}
	return rows
}

// shareOfTime returns the part of the time for rows that the first of them gets. running is the number of Kafka's
// nodes that run already.
func shareOfTime(rows []Row, running int) float64 {
	var weights []float64 // roughly, seconds
	sum := 0.0
	for _, r := range rows {
		weight := map[kind]float64{streaming: 35, waiting: 25, echoing: 25, sharing: 35, tools: 45}[r.kind]
		if r.Nodes != running {
			weight += 35 * float64(r.Nodes) // each new JVM compiles for itself
		}
		running = r.Nodes
		weights = append(weights, weight)
		sum += weight
	}
	return weights[0] / sum
}

func position(name string) int {
	return slices.IndexFunc(Rows(), func(r Row) bool { return r.Name == name })
}
