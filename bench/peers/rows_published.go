package main

// besideKafka returns the row for Kafka without and with fsync, the Go client, the gateway in the broker's process,
// and further sides.
func (r row) besideKafka(more ...side) row {
	r.sides = append([]side{kafka, kafkaFsync, goClient, oneProcess}, more...)
	return r
}

// withKafkaClientsOnly is besideKafka without the Go client.
func (r row) withKafkaClientsOnly() row {
	r.sides = []side{kafka, kafkaFsync, oneProcess}
	return r
}

// readingBack returns a row of waiting producers in which each turn also reads the batches that it has written.
func (r row) readingBack(text string) row {
	r.load, r.readText = waitingInBulk, text
	return r
}

// kafkaRows begins with small requests, because the JVM compiles a method after a number of calls.
func kafkaRows() []row {
	transactions := row{name: "transactions-1000", text: "transactions of 1,000 messages",
		workload: workload{load: transacting, nodes: 1, partitions: 12, clients: 10, size: 100, batch: 1000, transactional: true}}
	return []row{
		singles().readingBack("reading single messages").besideKafka(gateway).
			aim(oneProcess, writeRate, 1.2).aim(oneProcess, readingRate, 0.9),
		batches(12).readingBack("reading batches").besideKafka().
			aim(oneProcess, writeRate, 1.2).aim(oneProcess, readingRate, 0.9),
		echo().besideKafka().aim(oneProcess, writeRate, 0.7),
		smallStream().withKafkaClientsOnly(), // the Go client's own load can make a host take more than stealLimit
		stream().besideKafka().
			aim(oneProcess, writeCost, 1.2).aim(oneProcess, readingCost, 1).aim(oneProcess, readingRate, 1).
			aim(goClient, readingRate, 2),
		lz4Stream().besideKafka().
			aim(oneProcess, writeCost, 1.4).aim(oneProcess, readingRate, 0.9).
			aim(goClient, writeRate, 1.05).aim(goClient, readingRate, 2),
		transactions.withKafkaClientsOnly().aim(oneProcess, writeRate, 0.7),
	}
}

const kafkaClientsIntro = `### Java and librdkafka

These clients have their default settings. Python drives librdkafka and can limit its rate, so compare the CPU time too.

`

func kafkaClientRows() []row {
	streamBy := func(name, title string, clients launcher) row {
		r := stream().withKafkaClientsOnly()
		r.name = name + "-" + r.name
		r.text += " with " + title
		r.readText += " with " + title
		r.load = streamingBy(clients)
		return r
	}
	return []row{streamBy("java", "Java", launchJava), streamBy("librdkafka", "librdkafka", launchLibrdkafka)}
}

// latencyRows has the steady loads in the order of their rates, as the chart needs them.
func latencyRows() []row {
	return []row{
		steady(moderateRate).besideKafka().aim(goClient, tailLatency, 0.5).aim(oneProcess, tailLatency, 1),
		steady(60_000).besideKafka(gateway).aim(oneProcess, tailLatency, 1),
		steady(100_000).besideKafka(),
	}
}

const backlogIntro = `### More data than memory

Each turn writes 4.5 GiB while only 1.5 GiB of the machine's memory are available, beyond what the servers already hold. A new consumer then reads it all from the disk, beside a steady load on another topic.

`

func backlog() row {
	const memory = 1536 << 20
	r := stream().besideKafka()
	r.name, r.text, r.readText = "backlog", "writing 4.5 GiB", "reading 4.5 GiB from the disk"
	r.load, r.memory, r.messages = outgrowing, memory, 3*memory/r.size
	return r
}

// productionRows have three nodes with TLS and SCRAM.
func productionRows() []row {
	inProduction := func(r row, more ...side) row {
		r.name = "production-" + r.name
		r.nodes, r.tls, r.secure = 3, true, true
		return r.besideKafka(more...).aim(goClient, writeRate, 1.7).aim(oneProcess, writeRate, 1)
	}
	return []row{
		inProduction(singles(), gateway),
		inProduction(stream()).aim(goClient, readingRate, 1.7).aim(oneProcess, readingRate, 1),
	}
}

// million is the README's `millrace bench e2e -n 1000000 --size 100 --verify`.
func million() row {
	return row{name: "million", text: "a million messages, published and then read", sides: []side{goClient},
		workload: workload{load: movingByCommand, nodes: 1, partitions: 1, size: 100, messages: 1_000_000}}
}

// natsRows have both of JetStream's ways to publish without waiting.
func natsRows() []row {
	writing := stream().on("nats", fastJetStream, jetStream, goClient)
	writing.text += " to one partition"
	writing.partitions, writing.readText = 1, ""
	fanOut := row{name: "readers-10", text: "fan-out to 10 readers", sides: []side{fastJetStream, jetStream, coreNATS, goClient},
		workload: workload{load: bursting, nodes: 1, partitions: 1, clients: 1, size: 128, batch: 20_000, readers: 10}}
	return []row{writing, fanOut}
}

func failoverRows() []row {
	fault := func(name, text string, l *load) row {
		return row{name: name, text: text, sides: []side{natsCluster, millraceCluster}, workload: workload{load: l, nodes: 3, size: 100}}
	}
	return []row{
		fault("kill", "`kill -9` of the leader", killing),
		fault("freeze", "SIGSTOP of the leader", freezing),
		fault("transfer", "a planned transfer", transferring),
	}
}
