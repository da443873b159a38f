package kafka

import (
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"net"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// mayCertify lets the user gateway log in a user, or any for "".
func mayCertify(user string) access.Rule {
	r := access.Rule{Name: "gateway", Resource: access.ResourceCertificate, Pattern: user, Rights: access.RightsOf(protocol.RightWrite)}
	if user == "" {
		r.Match = access.MatchPrefix
	}
	return r
}

// acceptCertificate restarts the gateway with the token of a new user, which expires after tokenLife. It returns the token's
// ID, and the option for a client with a certificate.
func (g *guarded) acceptCertificate(commonName string, verify tls.ClientAuthType) (tokenID string, certified kgo.Opt) {
	t := g.t
	_, err := g.native.PutUser(t.Context(), "gateway", access.UserChange{New: true, Roles: new(access.RoleProducer)})
	require.NoError(t, err)
	token, tokenID, err := g.native.NewToken(t.Context(), "gateway", time.Now().Add(tokenLife))
	require.NoError(t, err)

	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(t, err)
	template := &x509.Certificate{Subject: pkix.Name{CommonName: commonName}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	parsed, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	serve, trust := g.selfSigned()
	serve.ClientAuth, serve.ClientCAs = verify, x509.NewCertPool()
	serve.ClientCAs.AddCert(parsed)
	trust.Certificates = []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}

	gateway := g.gateways[0]
	gateway.kill()
	gateway.config.CertificateToken = func() (string, error) { return token, nil }
	l, err := memnet.Listen(gateway.addr)
	require.NoError(t, err)
	gateway.serveOn(tls.NewListener(l, serve))
	return tokenID, kgo.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
		nc, err := memnet.Dial(ctx, network, addr)
		if err != nil {
			return nil, err
		}
		return tls.Client(nc, trust), nil
	})
}

const tokenLife = 30 * time.Second

func TestCertificateLogsInWhileTheGatewayHasTheRight(t *testing.T) {
	for _, end := range []string{"rule", "token", "expiry"} {
		t.Run(end, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e, ctx := startGuarded(t, false), t.Context()
				e.createTopic("other", 1)
				tokenID, certified := e.acceptCertificate("ann", tls.RequireAndVerifyClientCert)
				require.Error(t, e.franz(certified).Ping(ctx))
				require.NoError(t, e.franz(certified, withSCRAM("ann", annsPassword)).Ping(ctx))

				require.NoError(t, e.native.PutRule(ctx, mayCertify("")))
				ann := e.franz(certified)
				require.NoError(t, e.produceOne(ann, "orders"))
				require.ErrorIs(t, e.produceOne(ann, "other"), kerr.TopicAuthorizationFailed, "only the gateway's user may")
				require.Regexp(t, `audit=auth user=ann .*what="certificate through gateway"`, e.logged())
				require.NotContains(t, e.logged(), "user=gateway")
				require.NoError(t, e.produceOne(e.franz(certified, withSCRAM("ann", annsPassword)), "orders"))
				require.Error(t, e.franz(certified, withSCRAM("ann", "wrong")).Ping(ctx), "SASL replaces the certificate's login")

				require.NoError(t, ann.Ping(ctx))
				switch end {
				case "rule":
					require.NoError(t, e.native.DeleteRule(ctx, mayCertify("")))
				case "token":
					require.NoError(t, e.native.DeleteToken(ctx, "gateway", tokenID))
				case "expiry":
					for range tokenLife / time.Second {
						time.Sleep(time.Second)
						_ = ann.Ping(ctx) // keeps the connection in use until it fails
					}
				}
				time.Sleep(2 * time.Second)
				require.Error(t, ann.Ping(ctx))
				require.Contains(t, e.logged(), "millrace acl add gateway write certificate:USER")
			})
		})
	}
}

func TestCertificateOfAnAdminNeedsAnExactRule(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e, ctx := startGuarded(t, false), t.Context()
		_, certified := e.acceptCertificate("root", tls.RequireAndVerifyClientCert)
		require.NoError(t, e.native.PutRule(ctx, mayCertify("")))
		require.Error(t, e.franz(certified).Ping(ctx))
		require.NoError(t, e.native.PutRule(ctx, mayCertify("root")))
		require.NoError(t, e.franz(certified).Ping(ctx))
	})
}

func TestCertificateMustBeVerified(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		_, certified := e.acceptCertificate("ann", tls.RequireAnyClientCert)
		require.NoError(t, e.native.PutRule(t.Context(), mayCertify("ann")))
		require.Error(t, e.franz(certified).Ping(t.Context()))
	})
}
