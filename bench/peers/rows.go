package main

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// The method of every published table of rates or latencies. Together they must fit into about half an hour.
const (
	publishedTurns    = 5
	publishedTurnTime = 3 * time.Second
)

// longTurn has room for a background task.
const longTurn = 6 * time.Second

// allTables returns the tables in the order in which they are measured. Those that share a Kafka are adjacent.
func allTables() []table {
	const (
		kafkaTurn = 800 * time.Millisecond
		shortTurn = 500 * time.Millisecond
	)
	return []table{
		table{name: "kafka", rows: kafkaRows()}.publish(),
		table{name: "read-cost", rows: readCostRows()}.publish(),
		table{name: "latency", rows: latencyRows()}.publish(),
		{name: "java", rows: javaRows(), turns: 5, turnTime: 1500 * time.Millisecond},
		{name: "latency-more", rows: moreLatencyRows(), turns: 5, turnTime: longTurn},
		{name: "groups", rows: groupRows(), turns: 5, turnTime: 1500 * time.Millisecond},
		{name: "groups-live", rows: groupLatencyRows(), turns: 5, turnTime: publishedTurnTime},
		{name: "distance", rows: distanceRows(), turns: 5, turnTime: 1500 * time.Millisecond},
		{name: "kafka-more", rows: moreKafkaRows(), turns: 5, turnTime: kafkaTurn},
		{name: "kafka-cluster", rows: kafkaClusterRows(), turns: 5, turnTime: kafkaTurn},
		table{name: "production", rows: productionRows()}.publish(),
		{name: "production-more", rows: []row{batches(12).inProduction()}, turns: 5, turnTime: publishedTurnTime},
		table{name: "end-to-end", rows: []row{million()}}.publish(),
		table{name: "fan-out", rows: fanOutRows()}.publish(),
		{name: "failover", rows: failoverRows(), turns: 3, published: true}, // a turn is one fault
		table{name: "clients", print: (*run).printClients}.publish(),
		{name: "clients-more", print: (*run).printMoreClients, turns: 5, turnTime: 400 * time.Millisecond},
		{name: "fan-out-latency", rows: fanOutLatencyRows(), turns: 5, turnTime: time.Second},
		{name: "commands", rows: commandRows(), turns: 15, turnTime: 2 * time.Second},
		{name: "one-process", rows: oneProcessRows(), turns: 5, turnTime: kafkaTurn},
		{name: "background", rows: backgroundRows(), turns: 5, turnTime: longTurn},
		{name: "machine", rows: machineRows(), turns: 5, turnTime: shortTurn},
		{name: "redis", rows: redisRows(), turns: 5, turnTime: shortTurn},
		{name: "nats", rows: natsRows(), turns: 5, turnTime: shortTurn},
		{name: "slow-disk", rows: slowDiskRows(), turns: 5, turnTime: shortTurn, fsyncDelay: 2 * time.Millisecond},
		{name: "slow-disk-latency", rows: slowDiskLatencyRows(), turns: 5, turnTime: longTurn, fsyncDelay: 2 * time.Millisecond},
		{name: "options", rows: optionRows(), turns: 5, turnTime: shortTurn},
		{name: "tls-latency", rows: tlsLatencyRows(), turns: 5, turnTime: longTurn},
		{name: "fair", rows: fairRows(), turns: 5, turnTime: shortTurn},
		{name: "filter-cost", rows: filterCostRows(), turns: 5, turnTime: time.Second},
		{name: "filter-nats", rows: filterNATSRows(), turns: 5, turnTime: time.Second},
		{name: "interfaces", rows: interfaceRows(), turns: 5, turnTime: shortTurn},
		{name: "http-jobs", rows: httpJobRows(), turns: 5, turnTime: time.Second},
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

func transactions(messages int, text string) row {
	return row{name: fmt.Sprint("transactions-", messages), text: "transactions of " + text, sides: []side{kafka, oneProcess},
		workload: workload{load: transacting, nodes: 1, partitions: 12, clients: 10, size: 100, batch: messages, transactional: true}}
}

// on returns the row for other sides than Kafka. The prefix keeps its name unique.
func (r row) on(prefix string, sides ...side) row {
	r.name, r.sides = prefix+"-"+r.name, sides
	return r
}

// besideKafka returns the row for Kafka, the Go client and the gateway in the broker's process, and for further sides.
func (r row) besideKafka(more ...side) row {
	r.sides = append([]side{kafka, goClient, oneProcess}, more...)
	return r
}

// readingBack returns a row of waiting producers in which each turn also reads the batches that it has written.
func (r row) readingBack(text string) row {
	r.load, r.readText = waitingInBulk, text
	return r
}

// replicated returns the row for three nodes.
func (r row) replicated() row {
	r.name, r.text, r.readText, r.nodes = "cluster-"+r.name, "three nodes: "+r.text, "", 3
	return r
}

// aim adds a target for the ratio of a side to the baseline. A second ratio applies to reading back.
func (r row) aim(s side, ratios ...float64) row {
	for i, ratio := range ratios {
		r.targets = append(slices.Clip(r.targets), target{side: s.name, baseline: r.sides[0].name, reading: i == 1, atLeast: ratio})
	}
	return r
}

// kafkaRows begins with small requests, because the JVM compiles a method after a number of calls.
func kafkaRows() []row {
	return []row{
		singles().readingBack("reading single messages").besideKafka(gateway).aim(oneProcess, 1, 0.9),
		batches(12).readingBack("reading those batches").besideKafka().aim(oneProcess, 1, 0.9),
		echo().besideKafka().aim(oneProcess, 0.7),
		stream().besideKafka().aim(goClient, 1.4).aim(oneProcess, 1, 0.9),
		smallStream().besideKafka().aim(oneProcess, 1),
		lz4Stream().besideKafka().aim(goClient, 1.1, 1.5).aim(oneProcess, 1, 0.9),
		transactions(1000, "1,000 messages").aim(oneProcess, 0.7),
	}
}

// javaRows confirm two of kafkaRows with Kafka's own producer and consumer.
func javaRows() []row {
	withJava := func(r row) row {
		r.load = byJavaClients(r.load)
		return r.on("java", kafka, oneProcess)
	}
	return []row{withJava(batches(12).readingBack("reading those batches")), withJava(stream())}
}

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
	many := distant(16, 2)
	many.targets = []target{{side: oneProcess.name, baseline: kafka.name, reading: true, atLeast: 0.9}}
	return []row{distant(1, 1).aim(goClient, 1), many}
}

// readCostSize is the bytes of a value in readCostRows.
const readCostSize = 1024

func readCostRows() []row {
	r := row{name: "read-gigabyte", text: "reading 1 KiB from 16 partitions", cost: perGigabyte,
		targets:  []target{{side: oneProcess.name, baseline: kafka.name, cpuAtMost: 1}},
		workload: workload{load: rereading, nodes: 1, partitions: 16, clients: 1, size: readCostSize, batch: 10_000}}
	return []row{r.besideKafka(gateway)}
}

// million is the README's `millrace bench e2e -n 1000000 --size 100 --verify`.
func million() row {
	return row{name: "million", text: "a million messages, published and then read", sides: []side{goClient},
		workload: workload{load: movingByCommand, nodes: 1, partitions: 1, size: 100, messages: 1_000_000}}
}

// oneProcessRows compare millrace-gateway server with a separate gateway, and need no JVM.
func oneProcessRows() (rows []row) {
	for _, r := range []row{singles(), batches(12), echo(), stream(), lz4Stream()} {
		rows = append(rows, r.on("one", gateway, oneProcess))
	}
	return rows
}

// kafkaClusterRows have no TLS, and only a separate gateway.
func kafkaClusterRows() []row {
	replicated := func(r row) row {
		r.sides = []side{kafka, kafkaFsync, goClient, gateway}
		return r.replicated()
	}
	return []row{
		replicated(singles()),
		replicated(batches(12)),
		replicated(stream()).aim(goClient, 1),
		replicated(smallStream()),
		replicated(lz4Stream()).aim(goClient, 1.1).aim(gateway, 1),
	}
}

// inProduction returns the row for three nodes with TLS and SCRAM.
func (r row) inProduction(more ...side) row {
	r.name = "production-" + r.name
	r.nodes, r.tls, r.secure = 3, true, true
	return r.besideKafka(more...)
}

func productionRows() []row {
	return []row{
		singles().inProduction(gateway).aim(goClient, 1.7).aim(oneProcess, 1),
		stream().inProduction().aim(goClient, 1.7, 1.7).aim(oneProcess, 1, 1),
	}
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

func moreKafkaRows() []row {
	secure := lz4Stream()
	secure.name, secure.tls = "lz4-tls", true
	secure.text += ", TLS"
	secure.readText += ", TLS"
	secure.sides = []side{kafka, goClient, gateway}
	// flush.messages is a setting of the topic, so Kafka's transaction coordinator does not flush.
	single := transactions(1, "1 message")
	single.sides = append(single.sides, kafkaFsync)
	single.targets = []target{{side: oneProcess.name, baseline: kafkaFsync.name, atLeast: 1}}
	share := func(consumers int) row {
		r := row{name: fmt.Sprint("share-", consumers), text: "share group, " + count(consumers, "consumer"),
			sides:    []side{kafka, oneProcess},
			workload: workload{load: sharing, nodes: 1, partitions: 12, clients: consumers, size: 100, smallBatches: true}}
		return r.aim(oneProcess, 1)
	}
	return []row{
		singles().on("fsync", kafka, kafkaFsync, goClient, oneProcess),
		batches(1).besideKafka(kafkaFsync),
		batches(120).besideKafka(kafkaFsync),
		secure,
		single,
		share(1),
		share(16),
	}
}

func machineRows() []row {
	cached := row{name: "cached-read", text: "reading 1 KiB from the page cache", sides: []side{bare, goClient},
		workload: workload{load: rereading, nodes: 1, partitions: 1, clients: 1, size: 1024, batch: 1000}}
	large := func(level string) row {
		return row{name: "large-" + level, text: "eight producers of 1,000 × 1,000 B, `" + level + "`",
			sides: []side{bare, goClient},
			workload: workload{load: waitingInBulk, nodes: 1, partitions: 8, clients: 8, size: 1000, batch: 1000,
				wholeBatches: true, written: level == "written"}}
	}
	lockstep := batches(1)
	lockstep.name, lockstep.text = "lockstep", "ten producers of 100 × 100 B, `written`"
	lockstep.sides, lockstep.written = []side{bare, goClient}, true
	return []row{cached.aim(goClient, 0.75), large("written"), large("durable"), lockstep.aim(goClient, 0.72)}
}

func redisRows() []row {
	beside := func(r row, atLeast float64) row {
		return r.on("redis", redis, redisEverysec, goClient).aim(goClient, atLeast)
	}
	return []row{beside(singles(), 1.35), beside(batches(1), 3.5), beside(batches(120), 1.6), beside(workers(), 2)}
}

func natsRows() []row {
	return []row{
		singles().withPartitions(1).replicated().on("nats", nats, goClient).aim(goClient, 2.5),
		batches(1).replicated().on("nats", nats, goClient).aim(goClient, 7.6),
		batches(120).replicated().on("nats", nats, goClient).aim(goClient, 1.6),
	}
}

func (r row) withPartitions(n int) row {
	r.partitions = n
	r.text += ", " + count(n, "partition")
	return r
}

func slowDiskRows() []row {
	return []row{
		singles().on("slow", redis, goClient),
		batches(12).on("slow", redis, goClient),
		workers().on("slow", redis, goClient),
	}
}

func failoverRows() []row {
	fault := func(name, text string, l *load) row {
		return row{name: name, text: text, sides: []side{nats, millraceCluster}, workload: workload{load: l, nodes: 3, size: 100}}
	}
	return []row{
		fault("kill", "`kill -9` of the leader", killing),
		fault("freeze", "SIGSTOP of the leader", freezing),
		fault("transfer", "a planned transfer", transferring),
	}
}

// tlsSides returns the Go client without and with TLS.
func tlsSides() (plain, withTLS side) {
	plain = goClient
	plain.title = "default options"
	return plain, goClient.with("TLS", func(w *workload) { w.tls = true })
}

func optionRows() []row {
	plain, withTLS := tlsSides()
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

// httpJobRows compare the CPU time of a receive and an ack with that of two requests to the empty server.
func httpJobRows() []row {
	jobs := func(partitions int, atMost float64) row {
		return row{name: fmt.Sprint("http-job-", partitions), text: count(partitions, "partition"), cost: perJob,
			sides:    []side{emptyServer, httpAPI},
			targets:  []target{{side: httpAPI.name, baseline: emptyServer.name, cpuAtMost: atMost}},
			workload: workload{load: working, nodes: 1, partitions: partitions, clients: 32, size: 100, batch: 1000, singleJobs: true}}
	}
	return []row{jobs(1, 3), jobs(12, 3), jobs(64, 3), jobs(12, 6).replicated()}
}

func count(n int, noun string) string {
	if n == 1 {
		return "1 " + noun
	}
	return fmt.Sprintf("%d %ss", n, noun)
}
