package peer

import (
	"context"
	"time"

	"github.com/twmb/franz-go/pkg/kgo"
)

// startWithGateway starts the broker and a gateway. It returns the address that the gateway got for a listener flag.
func (p *millracePeer) startWithGateway(level Level, dir, listener string) (proc *Process, addr string, err error) {
	if proc, err = p.Start(level, dir); err != nil {
		return proc, "", err
	}
	if addr, _, err = freePort(); err != nil {
		return proc, "", err
	}
	if err := proc.add(dir, nil, "millrace-gateway", "--addr", p.addr, listener, addr); err != nil {
		return proc, "", err
	}
	return proc, addr, listening(addr, time.Minute)
}

// kafkaGateway is a broker with a gateway for Kafka clients.
type kafkaGateway struct {
	*millracePeer
	gateway   string
	consumers []*kgo.Client
}

func (p *kafkaGateway) Start(level Level, dir string) (proc *Process, err error) {
	proc, p.gateway, err = p.startWithGateway(level, dir, "--kafka")
	return proc, err
}

func (p *kafkaGateway) Close() {
	for _, c := range p.consumers {
		c.Close()
	}
	p.millracePeer.Close()
}

func (p *kafkaGateway) join(group string) (*kgo.Client, error) {
	c, err := kgo.NewClient(kgo.SeedBrokers(p.gateway), kgo.ConsumeTopics(millraceTopic), kgo.ConsumerGroup(group))
	if err == nil {
		p.consumers = append(p.consumers, c)
	}
	return c, err
}

func pollRecords(c *kgo.Client, n int) error {
	for n > 0 {
		fetches := c.PollFetches(context.Background())
		if err := fetches.Err(); err != nil {
			return err
		}
		n -= fetches.NumRecords()
	}
	return nil
}
