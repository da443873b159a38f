package sim

import (
	"context"
	"fmt"
	"log/slog"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

func newKafkaServer(g *gateway, broker *upstream.Broker, log *slog.Logger) (server, error) {
	return kafka.New(kafkaConfig(g, broker, log))
}

func kafkaConfig(g *gateway, broker *upstream.Broker, log *slog.Logger) kafka.Config {
	return kafka.Config{Broker: broker, Advertise: g.addr, Gateways: g.peers, Node: g.node, DialGateway: g.dialTCP, Log: log,
		Memory: workload.Pick[int64](g.network.env.Choices, "gateway.kafka_memory", 15, kafka.DefaultMemory, 256<<10, 1<<20)}
}

// kafkaClient is a process with a franz-go client.
type kafkaClient struct {
	*host
	*kgo.Client
}

// newKafkaClient starts a client in a process. It is closed when the process ends.
func (all *gateways) newKafkaClient(h *host, options ...kgo.Opt) *kafkaClient {
	c, err := kgo.NewClient(all.kafkaOptions(h, options)...)
	requireValidOptions(h, err)
	return all.adopt(h, c)
}

// newTransactSession is newKafkaClient for a member of a group that commits its offsets in transactions.
func (all *gateways) newTransactSession(h *host, options ...kgo.Opt) (*kafkaClient, *kgo.GroupTransactSession) {
	session, err := kgo.NewGroupTransactSession(all.kafkaOptions(h, options)...)
	requireValidOptions(h, err)
	return all.adopt(h, session.Client()), session
}

func requireValidOptions(h *host, err error) {
	if err != nil {
		panic(fmt.Sprintf("the options of %s: %v", h.name, err))
	}
}

// anonymousOptions returns the options that all clients have.
func (all *gateways) anonymousOptions(h *host) []kgo.Opt {
	e := all.env
	return []kgo.Opt{
		kgo.SeedBrokers(all.addrs...),
		kgo.Dialer(h.dial),
		kgo.ClientID(h.name),
		kgo.WithContext(h.alive),
		kgo.AlwaysRetryEOF(), // otherwise a gateway that is killed before its first response fails records, as Kafka does
		kgo.MetadataMinAge(time.Second),
		kgo.RequestTimeoutOverhead(workload.Pick(e.Choices, all.name+".request_timeout", 40, 10*time.Second, 2*time.Second)),
	}
}

// kafkaOptions adds anonymousOptions and the administrator's login.
func (all *gateways) kafkaOptions(h *host, options []kgo.Opt) []kgo.Opt {
	e := all.env
	common := all.anonymousOptions(h)
	switch {
	case e.Auth && e.On(all.name+".scram", 50):
		common = append(common, kgo.SASL(scram.Auth{User: workload.AdminUser, Pass: workload.AdminPassword}.AsSha256Mechanism()))
	case e.Auth:
		common = append(common, kgo.SASL(plain.Auth{User: workload.AdminUser, Pass: workload.AdminPassword}.AsMechanism()))
	}
	return append(common, options...)
}

// adopt closes a client when its process ends.
func (all *gateways) adopt(h *host, c *kgo.Client) *kafkaClient {
	all.env.Go(func(context.Context) {
		<-h.alive.Done()
		c.CloseAllowingRebalance()
	})
	return &kafkaClient{h, c}
}
