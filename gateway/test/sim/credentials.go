package sim

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	franzscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const kafkaCredentials = "kafka_credentials"

// kafkaLogins is the workload.LoginProtocol of Kafka's clients.
type kafkaLogins struct {
	*workload.Env
	gateways *gateways
	token    string // with which the gateways log in certificates; empty = they do not
	logins   atomic.Int64
}

func newKafkaCredentials(e *workload.Env) workload.Workload {
	return workload.NewCredentials(e, kafkaCredentials, &kafkaLogins{Env: e})
}

// Start implements workload.LoginProtocol.
func (k *kafkaLogins) Start(ctx context.Context, admin *workload.Process) (addrs []string, certificates bool, err error) {
	if k.token, err = addGatewayUser(ctx, admin); err != nil {
		return nil, false, err
	}
	if k.gateways, err = startGateways(k.Env, kafkaCredentials, 9592, k.newServer); err != nil {
		return nil, false, err
	}
	k.gateways.startFaults()
	return k.gateways.addrs, k.gateways.serverTLS != nil, nil
}

func addGatewayUser(ctx context.Context, admin *workload.Process) (token string, err error) {
	const user = "gateway"
	if _, err := admin.PutUser(ctx, user, access.UserChange{New: true}); err != nil {
		return "", err
	}
	certify := access.Rule{Name: user, Resource: access.ResourceCertificate, Match: access.MatchPrefix, Pattern: kafkaCredentials,
		Rights: access.RightsOf(protocol.RightWrite)}
	if err := admin.PutRule(ctx, certify); err != nil {
		return "", err
	}
	token, _, err = admin.NewToken(ctx, user, time.Time{})
	return token, err
}

func (k *kafkaLogins) newServer(g *gateway, broker *upstream.Broker, log *slog.Logger) (server, error) {
	config := kafkaConfig(g, broker, log)
	config.CertificateToken = func() (string, error) { return k.token, nil }
	return kafka.New(config)
}

// LogIn implements workload.LoginProtocol. The logins take turns with the mechanisms that their secrets allow.
func (k *kafkaLogins) LogIn(ctx context.Context, addr string, s workload.Secret) (workload.Session, error) {
	number := int(k.logins.Add(1))
	h := k.gateways.newClient(fmt.Sprint(s.User, ".", number))
	h.secret = s
	options := append(k.gateways.anonymousOptions(h), kgo.SeedBrokers(addr), kgo.ConsumeStartOffset(kgo.NewOffset().AtEnd()))
	if mechanisms := mechanismsFor(s); len(mechanisms) > 0 {
		mechanism := mechanisms[number%len(mechanisms)]
		k.Reach("login with " + mechanism.Name())
		options = append(options, kgo.SASL(mechanism))
	}
	c, err := kgo.NewClient(options...)
	requireValidOptions(h, err)
	session := kafkaSession{k.gateways.adopt(h, c)}
	if err := c.Ping(ctx); err != nil {
		session.Close()
		return nil, markFinal(err)
	}
	return session, nil
}

func mechanismsFor(s workload.Secret) (mechanisms []sasl.Mechanism) {
	if s.Token != "" {
		return []sasl.Mechanism{plain.Auth{User: s.User, Pass: s.Token}.AsMechanism()}
	}
	login := franzscram.Auth{User: s.User, Pass: s.Password}
	if slices.Contains(s.Mechanisms, scram.Mechanism) {
		mechanisms = append(mechanisms, login.AsSha256Mechanism(), plain.Auth{User: s.User, Pass: s.Password}.AsMechanism())
	}
	if slices.Contains(s.Mechanisms, scram.Mechanism512) {
		mechanisms = append(mechanisms, login.AsSha512Mechanism())
	}
	return mechanisms
}

// markFinal marks the errors after which Kafka's clients give up.
func markFinal(err error) error {
	for _, final := range []error{kerr.SaslAuthenticationFailed, kerr.TopicAuthorizationFailed, kerr.ClusterAuthorizationFailed} {
		if errors.Is(err, final) {
			return fmt.Errorf("%w: %w", protocol.Denied, err)
		}
	}
	return err
}

type kafkaSession struct{ client *kafkaClient }

// Publish implements workload.Session.
func (s kafkaSession) Publish(ctx context.Context, topic string, value []byte) error {
	result := make(chan error, 1)
	s.client.Produce(ctx, &kgo.Record{Topic: topic, Value: value}, func(_ *kgo.Record, err error) { result <- err })
	select {
	case err := <-result:
		return markFinal(err)
	case <-ctx.Done(): // franz-go may keep the record for longer
		return ctx.Err()
	}
}

// Follow implements workload.Session.
func (s kafkaSession) Follow(ctx context.Context, topic string, receive func(value []byte)) {
	s.client.AddConsumeTopics(topic)
	for workload.Sleep(ctx, 100*time.Millisecond) {
		s.client.PollFetches(ctx).EachRecord(func(r *kgo.Record) { receive(r.Value) })
	}
}

// Close implements workload.Session.
func (s kafkaSession) Close() { s.client.exit() }
