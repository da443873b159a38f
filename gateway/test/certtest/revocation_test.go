package certtest

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"os"
	"sync/atomic"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/sasl/plain"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// allClients adds clients for which a second certificate, which names no user, is only the transport.
func (e *env) allClients(login, transport *tlstest.Issued) map[string]publish {
	all := e.clients(login)
	all["native with a token"] = e.native(client.TLS(transport.Trusting(e.ca)), client.Token(e.token))
	all["HTTP with a token"] = e.http(transport, "Bearer "+e.token)
	all["Kafka with SASL"] = e.kafka(transport, kgo.SASL(plain.Auth{User: "root", Pass: e.token}.AsMechanism()))
	queues := e.sqs(transport)
	url := must(queues.CreateQueue(e.t.Context(), &sdk.CreateQueueInput{QueueName: new("jobs")})).QueueUrl
	all["SQS"] = func(ctx context.Context) error {
		_, err := queues.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: url, MessageBody: new("v")})
		return err
	}
	return all
}

// wait starts an event stream and a long poll of SQS, and counts those that have not ended.
func (e *env) wait(c *tlstest.Issued) *atomic.Int32 {
	var waiting atomic.Int32
	waiting.Store(2)
	r := must(http.NewRequestWithContext(e.t.Context(), "GET", "https://"+e.httpAddr+"/v1/topics/orders/messages", nil))
	r.Header.Set("Accept", "text/event-stream")
	stream := must(e.web(c).Do(r))
	require.Equal(e.t, http.StatusOK, stream.StatusCode)
	go func() {
		defer waiting.Add(-1)
		defer stream.Body.Close()
		_, _ = io.Copy(io.Discard, stream.Body) // only the end matters
	}()
	queues := e.sqs(c)
	url := must(queues.CreateQueue(e.t.Context(), &sdk.CreateQueueInput{QueueName: new("empty")})).QueueUrl
	go func() {
		defer waiting.Add(-1)
		for err := error(nil); err == nil; {
			_, err = queues.ReceiveMessage(e.t.Context(), &sdk.ReceiveMessageInput{QueueUrl: url, WaitTimeSeconds: 20})
		}
	}()
	return &waiting
}

func TestAWithdrawnCertificateStopsInEveryInterface(t *testing.T) {
	for _, cause := range []string{"expiry", "expired intermediate", "authority", "fingerprint", "revoked intermediate", "name"} {
		t.Run(cause, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := start(t, "")
				const shortLife = 10 * time.Second
				expiry := time.Now().Add(shortLife)
				life := map[string]time.Duration{"expiry": time.Hour, "expired intermediate": time.Hour}
				life[cause] = shortLife
				intermediate := e.other.Issue("intermediate", tlstest.AsAuthority, tlstest.ValidFor(life["expired intermediate"]))
				login := intermediate.Issue("root", tlstest.ValidFor(life["expiry"]))
				transport := intermediate.Issue("host", tlstest.ValidFor(life["expiry"]))
				clients, waiting := e.allClients(login, transport), e.wait(login)
				e.expect(true, clients)
				require.EqualValues(t, 2, waiting.Load())
				require.Contains(t, e.log.String(), `what="client certificate CN=host" on=`+certs.Fingerprint(transport.Leaf))

				switch cause {
				case "authority":
					e.trust(e.ca.PEM())
					time.Sleep(4 * time.Second)
				case "fingerprint":
					e.put(revocation(certs.Fingerprint(login.Leaf)))
					e.put(revocation(certs.Fingerprint(transport.Leaf)))
				case "revoked intermediate":
					e.put(revocation(certs.Fingerprint(intermediate.Leaf)))
				case "name":
					e.put(access.Rule{Deny: true, Name: "gateway", Resource: access.ResourceCertificate, Pattern: "root", Rights: write})
					e.put(revocation("CN=host"))
				default:
					time.Sleep(time.Until(expiry))
				}
				time.Sleep(2 * time.Second)
				require.Zero(t, waiting.Load())
				e.expect(false, clients) // they connect again, with their session tickets
				if cause != "name" {
					e.expect(true, e.allClients(e.ca.Issue("root"), e.ca.Issue("host")))
				}
			})
		})
	}
}

func TestChangingTheAuthoritiesDropsNobodyElse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		waiting := e.wait(e.other.Issue("root"))
		stays := func(d time.Duration) {
			t.Helper()
			time.Sleep(d)
			require.EqualValues(t, 2, waiting.Load())
			e.expect(true, e.clients(e.other.Issue("root")))
		}
		for _, text := range []string{"", e.ca.PEM() + e.other.PEM()[:7], e.ca.PEM() + e.other.PEM()[:100]} {
			e.trust(text)
			stays(6 * time.Second)
		}
		require.NoError(t, os.Remove(e.caFile))
		stays(6 * time.Second)
		e.trust(e.ca.PEM()) // the writer pauses between two certificates
		stays(2 * time.Second)
		added := tlstest.NewAuthority(t, "added")
		e.trust(e.ca.PEM() + e.other.PEM() + added.PEM())
		everyName := revocation("")
		everyName.Match = access.MatchPrefix
		stays(6 * time.Second)
		e.put(everyName)
		require.NoError(t, e.http(added.Issue("root"), "").try())
	})
}

func TestAClientContinuesWithItsRenewedCertificate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, began := start(t, ""), time.Now()
		old, renewed := e.ca.Issue("root"), e.ca.Issue("root")
		p := e.native(client.TLSFunc(func() (*tls.Config, error) {
			switch age := time.Since(began); {
			case age < 4*time.Second:
				return old.Trusting(e.ca), nil
			case age < 8*time.Second:
				return nil, errors.New("the file is half written")
			}
			return renewed.Trusting(e.ca), nil
		}))
		require.NoError(t, p(t.Context()))
		e.put(revocation(certs.Fingerprint(old.Leaf)))
		time.Sleep(2 * time.Second)
		require.NoError(t, p(t.Context()))
		require.Contains(t, e.log.String(), certs.Fingerprint(renewed.Leaf))
	})
}

func TestAnAdminCannotRevokeTheCertificateInUse(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		require.ErrorContains(t, e.admin.PutRule(t.Context(), revocation("operator")), "connect with a certificate that stays valid")
		other := e.cluster.Client(client.TLS(e.ca.Issue("root").Trusting(e.ca)))
		require.NoError(t, other.PutRule(t.Context(), revocation("operator")))
	})
}

func TestARevokedRootStopsClientsThatSendNoChain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, "")
		middle := e.other.Issue("middle", tlstest.AsAuthority)
		issuing := middle.Issue("issuing", tlstest.AsAuthority)
		e.trust(e.ca.PEM() + issuing.PEM() + middle.PEM() + e.other.PEM())
		time.Sleep(2 * time.Second)
		login, transport := issuing.Issue("root"), issuing.Issue("host")
		for _, c := range []*tlstest.Issued{login, transport} {
			c.Certificate.Certificate = c.Certificate.Certificate[:1]
		}
		connected := e.allClients(login, transport)
		e.expect(true, connected)

		e.put(revocation(certs.Fingerprint(e.other.Leaf)))
		time.Sleep(2 * time.Second)
		e.expect(false, connected)
		e.expect(false, e.clients(login))
	})
}
