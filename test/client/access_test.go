package client_test

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"log/slog"
	"math/big"
	"net"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// guards are those of the brokers of tests, by the name of the test.
var guards = map[string]*guard.Guard{}

// guarded runs a broker that requires authentication and has the admin root.
func guarded(t *testing.T) *brokertest.Broker { return testenv.Start(t, guardedOptions(t, nil)) }

// guardedOptions are the options of guarded, with TLS unless config is nil.
func guardedOptions(t *testing.T, config *tls.Config) brokertest.Options {
	g, err := guard.Open(vfs.NewMem(), func() int64 { return time.Now().UnixNano() }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	roles, password := access.RoleAdmin, "root's"
	put, err := (&access.UserChange{New: true, Roles: &roles, Password: &password}).Request([]byte("0123456789abcdef"))
	require.NoError(t, err)
	require.NoError(t, g.Change(func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser("root", &put, 1)
		return next, err
	}))
	guards[t.Name()] = g
	return brokertest.Options{Server: func(o *server.Options) {
		o.Auth, o.Guard, o.TLS = true, g, config
	}}
}

func TestAuthIdentifiesClients(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := guarded(t)
		ctx := context.Background()
		_, err := client.Open(ctx, b.Addr(), onMemnet)
		require.ErrorIs(t, err, protocol.Unauthenticated)
		require.ErrorContains(t, err, "has no password or token")
		_, err = client.Open(ctx, b.Addr(), onMemnet, client.User("root", "wrong"), client.WaitForBroker(time.Minute))
		require.ErrorIs(t, err, protocol.Unauthenticated, "and it is not tried again")

		root := open(t, b.Addr(), client.User("root", "root's"))
		password, roles := "app's", access.RoleProducer
		info, err := root.PutUser(ctx, "app", access.UserChange{New: true, Roles: &roles, Password: &password})
		require.NoError(t, err)
		require.Equal(t, access.RoleProducer, info.Roles)
		file := filepath.Join(t.TempDir(), "password")
		require.NoError(t, os.WriteFile(file, []byte("app's\r\nsomething else\n"), 0o600))
		app := open(t, b.Addr(), client.UserFile("app", file))
		p, err := app.NewProducer()
		require.NoError(t, err)
		_, err = p.Send(ctx, client.Message{Topic: "t", Value: []byte("v")})
		require.NoError(t, err)
		for _, err := range app.Read(ctx, "t", client.Until(protocol.End)) {
			require.ErrorIs(t, err, protocol.Denied)
			require.ErrorContains(t, err, `needs the right read on topic "t", which user app does not have`)
			require.ErrorContains(t, err, "millrace acl add app read topic:t")
		}

		token, id, err := root.NewToken(ctx, "app", time.Now().Add(time.Hour))
		require.NoError(t, err)
		byToken := open(t, b.Addr(), client.Token(token))
		_, err = byToken.DescribeTopic(ctx, "t")
		require.NoError(t, err)
		require.NoError(t, root.DeleteToken(ctx, "app", id))
		_, err = client.Open(ctx, b.Addr(), onMemnet, client.Token(token))
		require.ErrorIs(t, err, protocol.Unauthenticated)

		rule := access.Rule{Name: "app", Pattern: "t", Rights: access.RightsOf(protocol.RightRead)}
		require.NoError(t, root.PutRule(ctx, rule))
		var rules []access.Rule
		for r, err := range root.Rules(ctx) {
			require.NoError(t, err)
			rules = append(rules, r)
		}
		require.Equal(t, []access.Rule{rule}, rules)
		answer, err := root.CheckAccess(ctx, "app", access.RuleCheck{Right: protocol.RightRead, Name: "t"})
		require.NoError(t, err)
		require.True(t, answer.Allowed)
		n := 0
		for _, err := range app.Read(ctx, "t", client.Until(protocol.End)) {
			require.NoError(t, err)
			n++
		}
		require.Equal(t, 1, n)
		require.NoError(t, root.DeleteRule(ctx, rule))
		require.NoError(t, p.Close(ctx))
		require.NoError(t, root.DeleteUser(ctx, "app"))
		var names []string
		for u, err := range root.Users(ctx) {
			require.NoError(t, err)
			names = append(names, u.Name)
		}
		require.Equal(t, []string{"root"}, names)
		_, err = app.DescribeTopic(ctx, "t")
		require.ErrorIs(t, err, protocol.Unauthenticated, "at once, not after the timeout")
	})
}

func TestDeletingARuleSucceedsAfterALostAnswer(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := guarded(t)
		root := open(t, b.Addr(), client.User("root", "root's"))
		rule := access.Rule{Subject: access.SubjectEveryone, Pattern: "t", Rights: access.RightsOf(protocol.RightRead)}
		require.NoError(t, root.PutRule(t.Context(), rule))
		b.DropAnswersAfter(0)
		require.NoError(t, root.DeleteRule(t.Context(), rule))
		require.ErrorIs(t, root.DeleteRule(t.Context(), rule), protocol.UnknownUser)
	})
}

func TestAuthInvalidSecretsAreRefusedLocally(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		empty := filepath.Join(t.TempDir(), "empty")
		require.NoError(t, os.WriteFile(empty, []byte("\nx"), 0o600))
		b := guarded(t)
		for name, o := range map[string]client.Option{
			"empty password": client.User("root", ""), "bad name": client.User("a b", "x"), "no token": client.Token("root's"),
			"empty file": client.UserFile("root", empty), "empty token file": client.TokenFile(empty),
		} {
			_, err := client.Open(context.Background(), b.Addr(), onMemnet, o)
			require.Error(t, err, name)
		}
		_, err := client.Open(context.Background(), b.Addr(), onMemnet, client.UserFile("root", filepath.Join(empty, "missing")))
		require.Error(t, err)
		plain := testenv.Start(t)
		open(t, plain.Addr(), client.User("root", "root's"), client.Name("x")) // nobody asks
	})
}

// farConn is a connection that says that its peer is far away.
type farConn struct{ net.Conn }

func (farConn) RemoteAddr() net.Addr { return &net.TCPAddr{IP: net.IPv4(192, 0, 2, 1), Port: 7654} }

func TestAuthTokenIsNotSentUnencrypted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := guarded(t)
		root := open(t, b.Addr(), client.User("root", "root's"))
		token, _, err := root.NewToken(context.Background(), "root", time.Time{})
		require.NoError(t, err)
		far := client.Dialer(func(ctx context.Context, network, addr string) (net.Conn, error) {
			nc, err := memnet.Dial(ctx, network, addr)
			return farConn{nc}, err
		})
		_, err = client.Open(context.Background(), b.Addr(), client.Token(token), far)
		require.ErrorIs(t, err, protocol.Denied)
		require.ErrorContains(t, err, "use TLS, or a password")
		open(t, b.Addr(), client.User("root", "root's"), far)
		open(t, b.Addr(), client.Token(token))
	})
}

// selfSigned is a certificate for this machine that is its own authority.
func selfSigned(t *testing.T, name string) (tls.Certificate, *x509.CertPool) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &key.PublicKey, key)
	require.NoError(t, err)
	cert, err := x509.ParseCertificate(der)
	require.NoError(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(cert)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: key, Leaf: cert}, pool
}

// The race detector finds an option that writes to its arguments.
func TestConcurrentOpensShareATLSOption(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cert, pool := selfSigned(t, "broker")
		b := testenv.Start(t, guardedOptions(t, &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS13}))
		options := []client.Option{onMemnet, client.TLS(&tls.Config{RootCAs: pool}), client.User("root", "root's")}
		const clients = 4
		results := make(chan error, clients)
		for range clients {
			go func() {
				c, err := client.Open(t.Context(), b.Addr(), options...)
				if err == nil {
					err = c.Close()
				}
				results <- err
			}()
		}
		for range clients {
			require.NoError(t, <-results)
		}
	})
}

func TestTLSFuncIsAskedForEachConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var served atomic.Pointer[tls.Certificate]
		var trusted atomic.Pointer[x509.CertPool]
		renew := func() {
			cert, pool := selfSigned(t, "broker")
			served.Store(&cert)
			trusted.Store(pool)
		}
		renew()
		b := testenv.Start(t, guardedOptions(t, &tls.Config{
			GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return served.Load(), nil },
		}))
		c := b.Client(client.User("root", "root's"), client.TLSFunc(func() (*tls.Config, error) {
			if trusted.Load() == nil {
				return nil, os.ErrNotExist
			}
			return &tls.Config{RootCAs: trusted.Load()}, nil
		}))
		trusted.Store(nil)
		b.Restart(true)
		time.AfterFunc(time.Second, renew)
		_, err := c.EnsureTopic(t.Context(), "t")
		require.NoError(t, err)
	})
}

func TestTLSConnects(t *testing.T) {
	system.Test(t)
	cert, pool := selfSigned(t, "broker")
	b := brokertest.Start(t, guardedOptions(t, &tls.Config{Certificates: []tls.Certificate{cert}, MinVersion: tls.VersionTLS13}))
	ctx := context.Background()
	c := b.Client(client.TLS(&tls.Config{RootCAs: pool}), client.User("root", "root's"))
	p, err := c.NewProducer()
	require.NoError(t, err)
	value := make([]byte, 200_000)
	for range 20 {
		_, err := p.Send(ctx, client.Message{Topic: "t", Value: value})
		require.NoError(t, err)
	}
	n := 0
	for rec, err := range c.Read(ctx, "t", client.Until(protocol.End)) {
		require.NoError(t, err)
		require.Len(t, rec.Value, len(value))
		n++
	}
	require.Equal(t, 20, n)
	token, _, err := c.NewToken(ctx, "root", time.Time{})
	require.NoError(t, err)
	b.Client(client.TLS(&tls.Config{RootCAs: pool}), client.Token(token))
	_, foreign := selfSigned(t, "other")
	_, err = client.Open(ctx, b.Addr(), client.TLS(&tls.Config{RootCAs: foreign}), client.User("root", "root's"))
	var unknown x509.UnknownAuthorityError
	require.ErrorAs(t, err, &unknown)
	_, err = client.Open(ctx, b.Addr(), client.TLS(nil), client.User("root", "root's"))
	require.Error(t, err)
	_, err = client.Open(ctx, b.Addr(), client.TLS(&tls.Config{RootCAs: pool, ServerName: "elsewhere"}))
	var name x509.HostnameError
	require.ErrorAs(t, err, &name)
	_, err = client.Open(ctx, b.Addr(), client.User("root", "root's"))
	require.ErrorContains(t, err, "A broker with TLS")
	_, err = client.Open(ctx, brokertest.Start(t).Addr(), client.TLS(&tls.Config{RootCAs: pool}))
	require.ErrorContains(t, err, "is TLS off on the broker?")
	require.NoError(t, p.Close(ctx))
}

// TestAuthDetectsABrokerThatDoesNotKnowThePassword: one that has only half of what is kept of it believes everybody, and is
// not believed.
func TestAuthDetectsABrokerThatDoesNotKnowThePassword(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := guarded(t)
		root := open(t, b.Addr(), client.User("root", "root's"))
		password := "app's"
		put, err := (&access.UserChange{New: true, Password: &password}).Request([]byte("0123456789abcdef"))
		require.NoError(t, err)
		put.ServerKey = string(make([]byte, len(put.ServerKey)))
		require.NoError(t, guards[t.Name()].Change(func(t *auth.Table) (*auth.Table, error) {
			next, _, err := t.PutUser("app", &put, 1)
			return next, err
		}))
		_, err = client.Open(context.Background(), b.Addr(), onMemnet, client.User("app", password))
		require.ErrorIs(t, err, protocol.Denied)
		require.ErrorContains(t, err, "it does not know the password")
		_, err = root.DescribeTopic(context.Background(), "missing")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}
