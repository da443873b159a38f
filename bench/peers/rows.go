package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// The method of every published table of rates or latencies.
const (
	publishedTurns    = 5
	publishedTurnTime = 3 * time.Second
)

// longTurn has room for a background task.
const longTurn = 6 * time.Second

// allTables returns the tables in the order in which they are measured. Those that share a Kafka are adjacent.
func allTables() []table {
	const shortTurn = 500 * time.Millisecond
	return []table{
		table{name: "kafka", rows: kafkaRows()}.publish(),
		table{name: "kafka-clients", rows: kafkaClientRows(), intro: kafkaClientsIntro}.publish(),
		table{name: "latency", rows: latencyRows()}.publish(),
		table{name: "beyond-memory", rows: []row{backlog()}, intro: backlogIntro}.publish(),
		{name: "distance", rows: distanceRows(), turns: 5, turnTime: 1500 * time.Millisecond},
		table{name: "production", rows: productionRows()}.publish(),
		table{name: "end-to-end", rows: []row{million()}}.publish(),
		table{name: "nats", rows: natsRows()}.publish(),
		{name: "failover", rows: failoverRows(), turns: 3, published: true}, // a turn is one fault
		table{name: "clients", print: (*run).printClients}.publish(),
		{name: "clients-more", print: (*run).printMoreClients, turns: 5, turnTime: 400 * time.Millisecond},
		{name: "commands", rows: commandRows(), turns: 15, turnTime: 2 * time.Second},
		{name: "one-process", rows: oneProcessRows(), turns: 5, turnTime: 800 * time.Millisecond},
		{name: "cluster", rows: clusterRows(), turns: 5, turnTime: 800 * time.Millisecond},
		{name: "background", rows: backgroundRows(), turns: 5, turnTime: longTurn},
		{name: "slow-disk", rows: slowDiskRows(), turns: 5, turnTime: shortTurn, fsyncDelay: 2 * time.Millisecond},
		{name: "options", rows: optionRows(), turns: 5, turnTime: shortTurn},
		{name: "fair", rows: fairRows(), turns: 5, turnTime: shortTurn},
		{name: "filter-cost", rows: filterCostRows(), turns: 5, turnTime: time.Second},
		{name: "interfaces", rows: interfaceRows(), turns: 5, turnTime: shortTurn},
		{name: "partitions", print: (*run).printPartitions},
	}
}

// publish gives a table the method of the benchmarks page.
func (t table) publish() table {
	t.published, t.turns, t.turnTime = true, publishedTurns, publishedTurnTime
	return t
}

// The loads that several tables use.

func singles() row {
	return row{name: "singles", text: "single messages",
		workload: workload{load: waiting, nodes: 1, partitions: 12, clients: 64, size: 100, batch: 1}}
}

func batches(partitions int) row {
	return row{name: fmt.Sprint("batches-", partitions), text: "batches, " + count(partitions, "partition"),
		workload: workload{load: waiting, nodes: 1, partitions: partitions, clients: 10, size: 100, batch: 100}}
}

func echo() row {
	return row{name: "echo", text: "round trips",
		workload: workload{load: echoing, nodes: 1, partitions: 12, clients: 1, size: 100, batch: 1}}
}

func stream() row {
	return row{name: "stream-1k", text: "streaming 1 KiB", readText: "reading 1 KiB",
		workload: workload{load: streaming, nodes: 1, partitions: 16, clients: 2, size: 1024, batch: 256}}
}

func smallStream() row {
	r := stream()
	r.name, r.text, r.readText, r.size = "stream-100", "streaming 100 B", "", 100
	return r
}

func lz4Stream() row {
	r := stream()
	r.name, r.lz4 = "lz4", true
	r.text += ", LZ4"
	r.readText += ", LZ4"
	return r
}

func workers() row {
	return row{name: "workers", text: "four workers",
		workload: workload{load: working, nodes: 1, partitions: 1, clients: 4, size: 100, batch: 1000}}
}

// moderateRate is the rate of the steady load that leaves the cores idle for much of the time.
const moderateRate = 30_000

// steady sends messages of 1 KiB at a rate, which is a multiple of 1,000.
func steady(rate int) row {
	return row{name: fmt.Sprintf("steady-%dk", rate/1000), text: fmt.Sprintf("%d,000 × 1 KiB a second", rate/1000),
		workload: workload{load: paced, nodes: 1, partitions: 16, clients: 1, size: 1024, batch: 1, rate: rate}}
}

// on returns the row for other sides than Kafka. The prefix keeps its name unique.
func (r row) on(prefix string, sides ...side) row {
	r.name, r.sides = prefix+"-"+r.name, sides
	return r
}

// replicated returns the row for three nodes.
func (r row) replicated() row {
	r.name, r.text, r.readText, r.nodes = "cluster-"+r.name, "three nodes: "+r.text, "", 3
	return r
}

// aim adds a target for the ratio of a side to the baseline.
func (r row) aim(s side, of *quantity, bound float64) row {
	r.targets = append(slices.Clip(r.targets), target{s, of, bound})
	return r
}

// The rows that are measured only on request.

// distanceRows have a round trip of 20 ms between the clients and one node.
func distanceRows() []row {
	distant := func(partitions, producers int) row {
		r := stream().besideKafka()
		r.name = fmt.Sprint("distant-", partitions)
		r.text = "writing " + count(partitions, "partition")
		r.readText = "reading " + count(partitions, "partition")
		r.partitions, r.clients, r.roundTrip = partitions, producers, 20*time.Millisecond
		return r
	}
	return []row{distant(1, 1).aim(goClient, writeRate, 1), distant(16, 2).aim(oneProcess, readingRate, 0.9)}
}

// clusterRows have three nodes without TLS.
func clusterRows() (rows []row) {
	for _, r := range []row{singles(), batches(12), stream(), lz4Stream()} {
		r.sides = []side{goClient, gateway}
		rows = append(rows, r.replicated())
	}
	return rows
}

// slowDiskRows are meant for comparing two builds.
func slowDiskRows() []row {
	return []row{singles().on("slow", goClient, oneProcess), batches(12).on("slow", goClient, oneProcess), workers().on("slow", goClient)}
}

// filterCostRows compare a queue that wants one of 50 types of events with a topic that has only that type.
func filterCostRows() []row {
	ownTopic := goClient.with("own-topic", func(w *workload) { w.selection.ownTopic = true })
	ownTopic.title = "a topic of those events"
	filtered := goClient
	filtered.title = "a filter"
	r := row{name: "filter-sparse", text: "2 % of a million stored events", sides: []side{ownTopic, filtered},
		workload: workload{load: selecting, nodes: 1, partitions: 1, clients: 1, size: 100, batch: 1000,
			selection: selection{events: 1_000_000, types: 50}}}
	return []row{r.aim(filtered, writeCost, 3)}
}

// oneProcessRows compare millrace-gateway server with a separate gateway, and need no JVM.
func oneProcessRows() (rows []row) {
	for _, r := range []row{singles(), batches(12), echo(), stream(), smallStream(), lz4Stream()} {
		rows = append(rows, r.on("one", gateway, oneProcess))
	}
	return rows
}

// commandRows are meant for comparing two builds. Each runs its own `millrace bench`, and thus its own Go client.
func commandRows() []row {
	queue := workers()
	queue.load = workingByCommand
	read := row{name: "tls-read", text: "reading 1 KiB with TLS",
		workload: workload{load: readingByCommand, nodes: 1, partitions: 1, size: 1024, tls: true}}
	return []row{queue.on("command", goClient), read.on("command", goClient)}
}

func fairRows() []row {
	plain := goClient
	plain.title = "plain queue"
	fair := goClient.with("fair", func(w *workload) { w.queueOptions = []client.QueueOption{client.Fair()} })
	r := workers().on("fair", plain, fair)
	r.text = "25 keys, 20 handlers"
	r.clients, r.keys, r.handlers = 1, 25, 20
	return []row{r}
}

func (r row) withPartitions(n int) row {
	r.partitions = n
	r.text += ", " + count(n, "partition")
	return r
}

func optionRows() []row {
	plain := goClient
	plain.title = "default options"
	withTLS := goClient.with("TLS", func(w *workload) { w.tls = true })
	withLZ4 := goClient.with("LZ4", func(w *workload) { w.lz4 = true })
	withDeflate := goClient.with("DEFLATE", func(w *workload) { w.deflate = true })
	return []row{
		singles().on("options", plain, withTLS),
		stream().on("options", plain, withTLS, withLZ4, withDeflate),
	}
}

func interfaceRows() []row {
	spread := workers().withPartitions(12)
	spread.name = "workers-12"
	spread.turnTime = time.Second // a turn includes subscribing to each partition
	var rows []row
	for _, r := range []row{singles().withPartitions(1), workers(), spread, spread.replicated()} {
		rows = append(rows, r.on("web", goClient, httpAPI, sqs))
	}
	return rows
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
