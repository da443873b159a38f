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
	"github.com/millrace-mq/millrace/internal/sim/workload"
)

func newKafkaServer(g *gateway, broker *upstream.Broker, log *slog.Logger) (server, error) {
	return kafka.New(kafka.Config{Broker: broker, Advertise: g.addr, Gateways: g.peers, DialGateway: g.dialTCP, Log: log})
}

// kafkaClient is a process with a franz-go client.
type kafkaClient struct {
	*host
	*kgo.Client
}

// newKafkaClient starts a client in a process. It is closed when the process ends.
func (all *gateways) newKafkaClient(h *host, options ...kgo.Opt) *kafkaClient {
	e := all.env
	common := []kgo.Opt{
		kgo.SeedBrokers(all.addrs...),
		kgo.Dialer(h.dial),
		kgo.ClientID(h.name),
		kgo.WithContext(h.alive),
		kgo.AlwaysRetryEOF(), // otherwise a gateway that is killed before its first response fails records, as Kafka does
		kgo.MetadataMinAge(time.Second),
		kgo.RequestTimeoutOverhead(workload.Pick(e.Choices, all.name+".request_timeout", 40, 10*time.Second, 2*time.Second)),
	}
	switch {
	case e.Auth && e.On(all.name+".scram", 50):
		common = append(common, kgo.SASL(scram.Auth{User: workload.AdminUser, Pass: workload.AdminPassword}.AsSha256Mechanism()))
	case e.Auth:
		common = append(common, kgo.SASL(plain.Auth{User: workload.AdminUser, Pass: workload.AdminPassword}.AsMechanism()))
	}
	c, err := kgo.NewClient(append(common, options...)...)
	if err != nil {
		panic(fmt.Sprintf("the options of %s: %v", h.name, err))
	}
	e.Go(func(context.Context) {
		<-h.alive.Done()
		c.CloseAllowingRebalance()
	})
	return &kafkaClient{h, c}
}
