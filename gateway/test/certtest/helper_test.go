package certtest

import (
	"context"
	"crypto/tls"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/aws/aws-sdk-go-v2/credentials"
	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/node/api"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/kafka"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

const sqsSecret = "a-dummy-secret-for-tests"

// env has the admin root and the topic orders, whose leader is not the node that the clients use.
type env struct {
	t         *testing.T
	cluster   *clustertest.Cluster
	ca, other *tlstest.Issued // both are trusted
	caFile    string
	admin     *client.Client
	broker    *upstream.Broker
	token     string // of root
	log       system.Output

	httpAddr, kafkaAddr, sqsAddr string
}

func must[T any](v T, err error) T {
	if err != nil {
		panic(err)
	}
	return v
}

func start(t *testing.T, mapping string) *env {
	e := &env{t: t, ca: tlstest.NewAuthority(t, "ca"), other: tlstest.NewAuthority(t, "other"), caFile: filepath.Join(t.TempDir(), "ca.pem")}
	e.trust(e.ca.PEM() + e.other.PEM())
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Time{})
	e.token = token
	e.cluster = clustertest.Start(t, clustertest.Options{Log: &e.log,
		Server: func(o *server.Options) { o.Auth, o.TLS, o.PrincipalMapping = true, e.serverTLS(), mapping },
		Prepare: func(disk vfs.FS) {
			users := must(guard.Open(disk, func() int64 { return 1 }, slog.New(slog.DiscardHandler)))
			require.NoError(t, users.Change(func(table *auth.Table) (*auth.Table, error) {
				table, _, err := table.PutUser("root", &access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleAdmin}, 1)
				require.NoError(t, err)
				return table.PutToken("root", &put, 1)
			}))
		}})
	e.admin = e.cluster.Nodes[0].Client(client.Token(token), client.TLS(e.ca.Issue("operator").Trusting(e.ca)))
	must(e.admin.CreateTopic(t.Context(), "orders", nil, false))
	e.cluster.Transfer("orders", 0, e.cluster.Nodes[2])
	api.Serve(e.cluster.Nodes[1].Process, listen(&e.httpAddr))
	e.startGateway()
	return e
}

func listen(addr *string) net.Listener {
	l := must(memnet.Listen("127.0.0.1:0"))
	*addr = l.Addr().String()
	return l
}

func (e *env) serverTLS() *tls.Config {
	file := e.ca.Issue("server").File()
	return must(guard.OpenCertificate(file, file, e.caFile, nil)).Config()
}

func (e *env) startGateway() {
	t := e.t
	e.addUser("gateway", 0)
	e.put(access.Rule{Name: "gateway", Resource: access.ResourceCertificate, Match: access.MatchPrefix, Rights: write})
	e.put(access.Rule{Name: "gateway", Resource: access.ResourceCertificate, Pattern: "root", Rights: write})
	token, _, err := e.admin.NewToken(t.Context(), "gateway", time.Time{})
	require.NoError(t, err)
	own := e.ca.Issue("transport")
	e.broker = upstream.New(upstream.Config{Addr: e.cluster.Nodes[1].Addr, Dial: e.cluster.Dial, NoRouting: true,
		TLS: func() (*tls.Config, error) { return own.Trusting(e.ca), nil }})
	config := certs.Monitored(e.serverTLS(), certs.Options{Report: func(certs.Certificate, net.Addr, error) {}})

	k := must(kafka.New(kafka.Config{Broker: e.broker, Log: slog.New(slog.NewTextHandler(&e.log, nil)),
		CertificateToken: func() (string, error) { return token, nil }}))
	go k.Serve(kafka.NewTLSListener(listen(&e.kafkaAddr), config, nil))
	keys := filepath.Join(t.TempDir(), "keys")
	require.NoError(t, os.WriteFile(keys, []byte("KEY "+sqsSecret+" "+e.token), 0o600))
	s := sqs.New(sqs.Config{Broker: e.broker, Keys: must(sqs.LoadKeys(keys))})
	go s.Serve(httplimit.NewTLSListener(listen(&e.sqsAddr), config, 100, nil))
	t.Cleanup(func() {
		require.NoError(t, k.Shutdown(context.Background()))
		require.NoError(t, s.Shutdown(context.Background()))
	})
}

func (e *env) trust(text string) { require.NoError(e.t, os.WriteFile(e.caFile, []byte(text), 0o600)) }

func (e *env) addUser(name string, roles access.Roles) {
	must(e.admin.PutUser(e.t.Context(), name, access.UserChange{New: true, Roles: &roles}))
}

func (e *env) put(r access.Rule) {
	require.NoError(e.t, e.admin.PutRule(e.t.Context(), r))
	e.cluster.Settle()
}

var write = access.RightsOf(protocol.RightWrite)

func revocation(name string) access.Rule {
	return access.Rule{Deny: true, Subject: access.SubjectEveryone, Resource: access.ResourceCertificate, Pattern: name, Rights: write}
}

// publish sends one message, on the client's open connection if it has one.
type publish func(context.Context) error

func (p publish) try() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return p(ctx)
}

func (e *env) native(options ...client.Option) publish {
	var p *client.Producer
	return func(ctx context.Context) error {
		if p == nil {
			c, err := client.Open(ctx, e.cluster.Nodes[1].Addr, append(options, client.Dialer(e.cluster.Dial))...)
			if err != nil {
				return err
			}
			e.t.Cleanup(func() { c.Close() })
			p = must(c.NewProducer())
		}
		_, err := p.Send(ctx, client.Message{Topic: "orders"})
		return err
	}
}

func (e *env) web(c *tlstest.Issued) *http.Client {
	web := &http.Client{Transport: &http.Transport{DialContext: memnet.Dial, TLSClientConfig: c.Trusting(e.ca)}}
	e.t.Cleanup(web.CloseIdleConnections)
	return web
}

func (e *env) http(c *tlstest.Issued, authorization string) publish {
	web := e.web(c)
	return func(ctx context.Context) error {
		r := must(http.NewRequestWithContext(ctx, "POST", "https://"+e.httpAddr+"/v1/topics/orders/messages", nil))
		r.Header.Set("Authorization", authorization)
		response, err := web.Do(r)
		if err != nil {
			return err
		}
		defer response.Body.Close()
		body, err := io.ReadAll(response.Body)
		if response.StatusCode >= 300 {
			return fmt.Errorf("%s", body)
		}
		return err
	}
}

func (e *env) kafkaClient(c *tlstest.Issued, options ...kgo.Opt) *kgo.Client {
	config := c.Trusting(e.ca)
	dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := memnet.Dial(ctx, network, addr)
		return tls.Client(nc, config), err
	}
	k := must(kgo.NewClient(append(options, kgo.SeedBrokers(e.kafkaAddr), kgo.Dialer(dial), kgo.DisableIdempotentWrite())...))
	e.t.Cleanup(k.Close)
	return k
}

func (e *env) kafka(c *tlstest.Issued, options ...kgo.Opt) publish {
	k := e.kafkaClient(c, options...)
	return func(ctx context.Context) error { return k.ProduceSync(ctx, &kgo.Record{Topic: "orders"}).FirstErr() }
}

// sqs returns a client that reads no configuration and no instance metadata.
func (e *env) sqs(c *tlstest.Issued) *sdk.Client {
	return sdk.New(sdk.Options{BaseEndpoint: new("https://" + e.sqsAddr), Region: "eu-west-1", HTTPClient: e.web(c), RetryMaxAttempts: 1,
		Credentials: credentials.NewStaticCredentialsProvider("KEY", sqsSecret, "")})
}

// clients returns those that log in with a certificate.
func (e *env) clients(c *tlstest.Issued) map[string]publish {
	return map[string]publish{"native": e.native(client.TLS(c.Trusting(e.ca))), "HTTP": e.http(c, ""), "Kafka": e.kafka(c)}
}

func (e *env) expect(works bool, clients map[string]publish) {
	e.t.Helper()
	for name, p := range clients {
		err := p.try()
		require.Equal(e.t, works, err == nil, "%s: %v", name, err)
	}
}
