package kafka

import (
	"crypto/tls"
	"testing"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

func TestTLSTakesFewCallsOnBothSides(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var clients, brokers tlstest.Links
		config := tlstest.Config(t)
		e := &env{t: t, broker: testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.TLS = config }})}
		e.native = e.broker.Client(client.TLS(config))
		e.createTopic("orders", 1)
		e.addGateways(1, func(_ int, c *Config) {
			c.Broker = upstream.New(upstream.Config{Addr: e.broker.Addr(), Dial: brokers.Dial, TLS: func() (*tls.Config, error) { return config, nil }})
		})
		g := e.gateways[0]
		g.kill()
		l, err := memnet.Listen(g.addr)
		require.NoError(t, err)
		g.serveOn(NewTLSListener(l, config, g.config.Broker.Clients()))

		const messages = 8
		dialer := kgo.Dialer(clients.DialTLS(config))
		producer := e.franz(dialer, kgo.ProducerBatchCompression(kgo.NoCompression()))
		for range messages {
			record := &kgo.Record{Topic: "orders", Value: make([]byte, tlstest.Transfer/messages)}
			require.NoError(t, producer.ProduceSync(t.Context(), record).FirstErr())
		}
		consumer := e.franz(dialer, kgo.ConsumeTopics("orders"))
		for read := 0; read < messages; {
			fetches := consumer.PollFetches(t.Context())
			require.NoError(t, fetches.Err())
			read += fetches.NumRecords()
		}
		clients.RequireLargeCalls(t, 2)
		brokers.RequireLargeCalls(t, 2)
	})
}
