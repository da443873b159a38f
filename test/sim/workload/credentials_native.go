package workload

import (
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// nativeLogins is the LoginProtocol of the Go client. Each client stays at its node, which forwards its requests.
type nativeLogins struct{ *Env }

func newNativeCredentials(e *Env) Workload { return NewCredentials(e, "credentials", nativeLogins{e}) }

// Start implements LoginProtocol.
func (n nativeLogins) Start(context.Context, *Process) (addrs []string, certificates bool, err error) {
	return n.Addrs, n.TLS != nil && n.Authorities != nil, nil
}

// LogIn implements LoginProtocol.
func (n nativeLogins) LogIn(ctx context.Context, addr string, s Secret) (Session, error) {
	options := []client.Option{client.Dialer(n.Dial), client.Routing(false)}
	if n.TLS != nil {
		options = append(options, client.TLS(s.ClientTLS(n.TLS)))
	}
	switch {
	case s.Token != "":
		options = append(options, client.Token(s.Token))
	case slices.Contains(s.Mechanisms, scram.Mechanism):
		options = append(options, client.User(s.User, s.Password))
	case s.Certificate == nil:
		return nil, errors.ErrUnsupported
	}
	c, err := client.Open(ctx, addr, options...)
	if err != nil {
		return nil, err
	}
	return newNativeSession(c)
}

type nativeSession struct {
	client   *client.Client
	producer *client.Producer
}

func newNativeSession(c *client.Client) (Session, error) {
	producer, err := c.NewProducer(client.DeliveryTimeout(patientTimeout))
	return nativeSession{c, producer}, err
}

// Publish implements Session.
func (s nativeSession) Publish(ctx context.Context, topic string, value []byte) error {
	_, err := s.producer.Send(ctx, client.Message{Topic: topic, Value: value})
	return err
}

// Follow implements Session.
func (s nativeSession) Follow(ctx context.Context, topic string, receive func(value []byte)) {
	for record, err := range s.client.Read(ctx, topic, client.From(protocol.End)) {
		if err != nil {
			return
		}
		receive(record.Value)
	}
}

// Close implements Session.
func (s nativeSession) Close() {
	_ = s.client.Close() // a refused client reports its refusal again
}
