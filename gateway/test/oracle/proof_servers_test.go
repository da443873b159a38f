//go:build clients

package oracle

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"net"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/twmb/franz-go/pkg/kadm"

	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

var onKafka = flag.Bool("kafka", false, "run TestFaultsUnderTransactions or a measurement on three nodes of Apache Kafka")

// servers is what differs between a proof on millrace and one on Kafka.
type servers interface {
	roles() []role // the first is the transaction coordinator
	restart(*system.Server)
	awaitReplicas()
}

// role is something that one server at a time does for a transaction.
type role struct {
	name   string
	holder func(openTransaction) *system.Server // nil if there is none
}

type millraceServers struct{ *proof }

func (m millraceServers) roles() []role {
	return []role{
		{"coordinator", func(open openTransaction) *system.Server {
			return m.leader(txn.Topic, func(partitions int) int { return int(txn.CoordinatorOf(open.TxnID, partitions)) })
		}},
		{"leader", func(open openTransaction) *system.Server {
			return m.leader(outputTopic, func(int) int { return int(open.partition) })
		}},
		{"gateway", m.findCoordinator},
		{"group coordinator", func(openTransaction) *system.Server {
			status, _ := m.cluster.status(m.t, m.down) // it has no leader after a failure
			return m.cluster.node(status.Metadata.Leader)
		}},
	}
}

func (m millraceServers) leader(topic string, choose func(partitions int) int) *system.Server {
	status, err := m.cluster.status(m.t, m.down, topic)
	if err != nil {
		m.logf("the status of %s: %v", topic, err)
		return nil
	}
	return m.cluster.node(status.Partitions[choose(len(status.Partitions))].Leader)
}

func (m millraceServers) restart(s *system.Server) { restart(m.t, s) }

func (m millraceServers) awaitReplicas() { m.cluster.awaitLeader(m.t) }

// findCoordinator returns the server to which Kafka clients send the requests of a transaction.
func (p *proof) findCoordinator(open openTransaction) *system.Server {
	return p.find((*kadm.Client).FindTxnCoordinators, open.TxnID)
}

func (p *proof) find(request func(*kadm.Client, context.Context, ...string) kadm.FindCoordinatorResponses, key string) *system.Server {
	var found kadm.FindCoordinatorResponse
	p.ask(func(ctx context.Context, admin *kadm.Client) error {
		found = request(admin, ctx, key)[key]
		return found.Err
	})
	addr := net.JoinHostPort(found.Host, strconv.Itoa(int(found.Port)))
	return p.cluster.gateways[slices.IndexFunc(p.cluster.gateways, func(s *system.Server) bool { return s.Kafka == addr })]
}

// kafkaServers has Kafka's nodes in cluster.gateways, in the order of their IDs.
type kafkaServers struct{ *proof }

func (k kafkaServers) roles() []role {
	return []role{
		{"coordinator", k.findCoordinator},
		{"leader", func(open openTransaction) *system.Server {
			if id := k.topics()[outputTopic].Partitions[open.partition].Leader; id >= 0 {
				return k.cluster.gateways[id]
			}
			return nil
		}},
		{"group coordinator", func(openTransaction) *system.Server { return k.find((*kadm.Client).FindGroupCoordinators, proofGroup) }},
	}
}

func (k kafkaServers) topics() (topics kadm.TopicDetails) {
	k.ask(func(ctx context.Context, admin *kadm.Client) (err error) {
		topics, err = admin.ListTopicsWithInternal(ctx)
		return cmp.Or(err, topics.Error())
	})
	return topics
}

func (k kafkaServers) restart(s *system.Server) {
	s.Process = system.Start(k.t, exec.Command(s.Cmd.Path, s.Cmd.Args[1:]...))
}

func (k kafkaServers) awaitReplicas() {
	system.Await(k.t, "replicas in sync", func() bool {
		topics := k.topics()
		inSync := topics.Has(outputTopic)
		topics.EachPartition(func(p kadm.PartitionDetail) { inSync = inSync && len(p.ISR) == len(k.cluster.gateways) })
		return inSync
	})
}

// startKafkaCluster runs three nodes of Apache Kafka, whose clients use TLS and SCRAM.
func startKafkaCluster(t *testing.T) *cluster {
	const nodes = 3
	j := findJDK(t, "kafka")
	cert, key := certificate(t)
	addrs := system.FreeAddrs(t, loopback, 3*nodes)
	clients, peers, controllers := addrs[:nodes], addrs[nodes:2*nodes], addrs[2*nodes:]
	var voters []string
	for id, addr := range controllers {
		voters = append(voters, fmt.Sprint(id, "@", addr))
	}
	c := &cluster{ca: cert, gateway: clients[0]}
	for id := range nodes {
		config := writeFile(t,
			"process.roles=broker,controller",
			fmt.Sprint("node.id=", id),
			"log.dirs="+t.TempDir(),
			fmt.Sprintf("listeners=CLIENT://%s,PEER://%s,CONTROLLER://%s", clients[id], peers[id], controllers[id]),
			"listener.security.protocol.map=CLIENT:SASL_SSL,PEER:PLAINTEXT,CONTROLLER:PLAINTEXT",
			"inter.broker.listener.name=PEER",
			"controller.listener.names=CONTROLLER",
			"controller.quorum.voters="+strings.Join(voters, ","),
			"ssl.keystore.type=PEM",
			"ssl.keystore.location="+writeFile(t, readFile(t, key), readFile(t, cert)),
			"sasl.enabled.mechanisms=SCRAM-SHA-256",
			"listener.name.client.scram-sha-256.sasl.jaas.config=org.apache.kafka.common.security.scram.ScramLoginModule required;",
			"default.replication.factor=3",
			"min.insync.replicas=2",
			"offsets.topic.num.partitions=3",
			"transaction.state.log.num.partitions=3",
			"log.cleaner.dedupe.buffer.size=4194304",
			// The faults wait for these.
			"broker.heartbeat.interval.ms=1000",
			"broker.session.timeout.ms=5000",
			"group.initial.rebalance.delay.ms=0",
			"transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
		)
		succeed(t, j.command("kafka.tools.StorageTool", "format", "-t", "AAAAAAAAAAAAAAAAAAAABw", "-c", config,
			"--add-scram", "SCRAM-SHA-256=[name=admin,password="+adminPassword+"]"))
		c.gateways = append(c.gateways, &system.Server{Process: j.start(t, "kafka.Kafka", config), Ports: system.Ports{Kafka: clients[id]}})
	}
	admin := kadm.NewClient(c.login(t, "admin", adminPassword).client(t))
	system.Await(t, "Kafka's nodes", func() bool {
		brokers, err := admin.ListBrokers(t.Context())
		return err == nil && len(brokers) == nodes
	})
	return c
}
