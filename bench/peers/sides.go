package main

import (
	"context"
	"strings"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// side is a server and the client that drives it.
type side struct {
	name     string // in results
	title    string // of its column
	program  string // under which its peak memory is shown; empty to leave that out
	ours     bool   // it runs this build of millrace
	jvm      bool   // it uses the Kafka that all rows share
	programs string // directory of another build of millrace
	adjust   func(*workload)

	// open sets the contender's server and driver.
	open func(r *run, ctx context.Context, c *contender) error
}

const theBroker = "the broker"

// The sides. millrace calls fsync before it acknowledges.
var (
	kafka      = side{name: "kafka", title: "Kafka", program: "Kafka", jvm: true, open: openKafka(false)}
	kafkaFsync = side{name: "kafka-fsync", title: "Kafka with fsync", jvm: true, open: openKafka(true)}
	goClient   = side{name: "go", title: "Go client", program: theBroker, ours: true, open: (*run).openGoClient}
	gateway    = side{name: "gateway", title: "separate gateway", program: theBroker, ours: true, open: (*run).openGateway}
	oneProcess = side{name: "one-process", title: "gateway in the node", program: "the broker with its gateway", ours: true, open: (*run).openOneProcess}

	natsCluster     = side{name: "nats", title: "NATS", open: openCluster(peer.NATS)}
	millraceCluster = side{name: "millrace", title: "millrace", ours: true, open: openCluster(peer.Millrace)}
	fastJetStream   = side{name: "nats-fast", title: "JetStream with fast batches", program: "NATS", open: openJetStream(true)}
	jetStream       = side{name: "nats", title: "JetStream with `PublishAsync`", program: "NATS", open: openJetStream(false)}
	coreNATS        = side{name: "nats-core", title: "core NATS", open: (*run).openCore}

	httpAPI = side{name: "http", title: "HTTP API", ours: true, open: openWeb(false)}
	sqs     = side{name: "sqs", title: "SQS gateway", ours: true, open: openWeb(true)}
)

// with returns the side with an option that the other sides of its row lack.
func (s side) with(title string, adjust func(*workload)) side {
	s.name += "-" + strings.ToLower(title)
	s.title, s.adjust = title, adjust
	return s
}

// openKafka uses the shared Kafka. With fsync, its topics have flush.messages=1.
func openKafka(fsync bool) func(*run, context.Context, *contender) error {
	return func(r *run, ctx context.Context, c *contender) error {
		if err := r.ensureKafka(ctx, c.workload); err != nil {
			return err
		}
		c.server = r.kafka
		c.readBack = c.readBack && !fsync // fsync does not affect reading
		c.useFranz(fsync)
		return nil
	}
}

func (r *run) openGateway(ctx context.Context, c *contender) (err error) {
	if c.server, err = r.startMillrace(ctx, c.workload, true, c.side.programs); err != nil {
		return err
	}
	c.useFranz(false)
	return nil
}

func (r *run) openOneProcess(ctx context.Context, c *contender) (err error) {
	if c.server, err = r.startOneProcess(ctx, c.workload, c.side.programs); err != nil {
		return err
	}
	c.useFranz(false)
	return nil
}

func (c *contender) useFranz(fsync bool) {
	d := franz{endpoint: c.server.kafka, workload: c.workload, fsync: fsync}
	if c.tls {
		d.endpoint = c.server.kafkaTLS
	}
	d.link = c.link
	c.driver = d
}

func (r *run) openGoClient(ctx context.Context, c *contender) (err error) {
	if c.server, err = r.startMillrace(ctx, c.workload, false, c.side.programs); err != nil {
		return err
	}
	d := native{c.server.native, c.workload}
	d.link = c.link
	c.driver = d
	return nil
}
