package kafka

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/binary"
	"log/slog"
	"net"
	"net/netip"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	saslplain "github.com/twmb/franz-go/pkg/sasl/plain"
	saslscram "github.com/twmb/franz-go/pkg/sasl/scram"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

const annsPassword = "ann's password"

// guarded is three nodes with authentication, and one gateway. e.native is an admin. The user ann may read, write and
// describe the topic orders.
type guarded struct {
	*env
	mu  sync.Mutex
	log bytes.Buffer // of the nodes
}

func (g *guarded) Write(p []byte) (int, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.log.Write(p)
}

func (g *guarded) logged() string {
	g.mu.Lock()
	defer g.mu.Unlock()
	return g.log.String()
}

// proxyAddr is the address from which the gateway connects if it sends PROXY headers.
var proxyAddr = netip.MustParseAddr("127.0.0.77")

func startGuarded(t *testing.T, proxy bool) *guarded {
	g := &guarded{env: &env{t: t}}
	put, token := access.NewToken([8 + access.TokenBytes]byte{1}, time.Time{})
	g.cluster = clustertest.Start(t, clustertest.Options{Log: g,
		Server: func(o *server.Options) {
			o.Auth, o.Proxies = true, []netip.Prefix{netip.PrefixFrom(proxyAddr, 32)}
		},
		Prepare: func(disk vfs.FS) { addRoot(t, disk, &put) }})
	g.native = g.cluster.Client(client.Token(token))
	g.createTopic("orders", 3)
	_, err := g.native.PutUser(t.Context(), "ann", access.UserChange{New: true, Password: new(annsPassword)})
	require.NoError(t, err)
	g.allow("orders", protocol.RightRead, protocol.RightWrite, protocol.RightDescribe)
	g.addGateways(1, func(_ int, c *Config) {
		to := upstream.Config{Addr: g.cluster.Nodes[1].Addr, Dial: g.cluster.Dial, Proxy: proxy}
		if proxy {
			to.Dial = dialFrom(proxyAddr)
		}
		c.Broker, c.Log = upstream.New(to), slog.New(slog.NewTextHandler(g, nil))
	})
	return g
}

// addRoot stores an admin with a token in a new data directory.
func addRoot(t *testing.T, disk vfs.FS, put *access.TokenPut) *guard.Guard {
	users, err := guard.Open(disk, func() int64 { return 1 }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	require.NoError(t, users.Change(func(table *auth.Table) (*auth.Table, error) {
		table, _, err := table.PutUser("root", &access.UserPut{What: access.UserNew | access.UserRoles, Roles: access.RoleAdmin}, 1)
		require.NoError(t, err)
		return table.PutToken("root", put, 1)
	}))
	return users
}

func (g *guarded) allow(topic string, rights ...protocol.Right) {
	require.NoError(g.t, g.native.PutRule(g.t.Context(), access.Rule{Name: "ann", Pattern: topic, Rights: access.RightsOf(rights...)}))
	g.cluster.Settle()
}

func dialFrom(from netip.Addr) func(ctx context.Context, _, addr string) (net.Conn, error) {
	return func(ctx context.Context, _, addr string) (net.Conn, error) { return memnet.DialFrom(ctx, from, addr) }
}

// elsewhere makes a client connect from another machine of the in-memory network.
var elsewhere = kgo.Dialer(dialFrom(netip.MustParseAddr("192.0.2.7")))

func withSCRAM(user, password string) kgo.Opt {
	return kgo.SASL(saslscram.Auth{User: user, Pass: password}.AsSha256Mechanism())
}

func withPlain(user, password string) kgo.Opt {
	return kgo.SASL(saslplain.Auth{User: user, Pass: password}.AsMechanism())
}

// selfSigned returns the TLS configurations of a server and of a client that trusts it.
func (e *env) selfSigned() (serve, trust *tls.Config) {
	public, private, err := ed25519.GenerateKey(nil)
	require.NoError(e.t, err)
	template := &x509.Certificate{DNSNames: []string{"gateway"}, NotAfter: time.Now().Add(time.Hour)}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(e.t, err)
	certificate, err := x509.ParseCertificate(der)
	require.NoError(e.t, err)
	trust = &tls.Config{RootCAs: x509.NewCertPool(), ServerName: "gateway"}
	trust.RootCAs.AddCert(certificate)
	return &tls.Config{Certificates: []tls.Certificate{{Certificate: [][]byte{der}, PrivateKey: private}}}, trust
}

// encrypt restarts the gateway with TLS, and returns the option for a client on another machine.
func (e *env) encrypt() kgo.Opt {
	serve, trust := e.selfSigned()
	g := e.gateways[0]
	g.kill()
	l, err := memnet.Listen(g.addr)
	require.NoError(e.t, err)
	g.serveOn(NewTLSListener(l, serve, nil))
	return kgo.Dialer(func(ctx context.Context, _, addr string) (net.Conn, error) {
		nc, err := memnet.DialFrom(ctx, netip.MustParseAddr("192.0.2.7"), addr)
		if err != nil {
			return nil, err
		}
		return tls.Client(nc, trust), nil
	})
}

func (e *env) produceOne(c *kgo.Client, topic string) error {
	ctx, cancel := context.WithTimeout(e.t.Context(), time.Minute)
	defer cancel()
	return c.ProduceSync(ctx, &kgo.Record{Topic: topic, Value: []byte("v")}).FirstErr()
}

func TestSASLLogsInWithAPasswordOrAToken(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		token, _, err := e.native.NewToken(t.Context(), "ann", time.Time{})
		require.NoError(t, err)
		e.cluster.Settle()
		works := func(options ...kgo.Opt) {
			t.Helper()
			c := e.franz(append(options, kgo.ConsumeTopics("orders"))...)
			require.NoError(t, c.Ping(t.Context()))
			require.NoError(t, e.produceOne(c, "orders"))
			require.NotEmpty(t, c.PollFetches(t.Context()).Records())
			c.Close()
		}
		works(withSCRAM("ann", annsPassword), elsewhere)
		works(withPlain("ann", annsPassword))
		require.ErrorIs(t, e.franz(withPlain("ann", annsPassword), elsewhere).Ping(t.Context()), kerr.UnsupportedSaslMechanism)
		require.Error(t, e.franz().Ping(t.Context()))

		overTLS := e.encrypt()
		works(withSCRAM("ann", annsPassword), overTLS)
		works(withPlain("ann", annsPassword), overTLS)
		works(withPlain("any name", token), overTLS)
		for _, wrong := range []kgo.Opt{withSCRAM("ann", "wrong"), withSCRAM("nobody", annsPassword), withPlain("root", annsPassword),
			withPlain("ann", access.FormatToken(access.TokenID(token), [access.TokenBytes]byte{}))} {
			err := e.franz(wrong, overTLS).Ping(t.Context())
			require.ErrorIs(t, err, kerr.SaslAuthenticationFailed)
			require.ErrorContains(t, err, "invalid user, password or token")
		}
		other := kgo.SASL(saslplain.Auth{Zid: "root", User: "ann", Pass: annsPassword}.AsMechanism())
		require.ErrorContains(t, e.franz(other, overTLS).Ping(t.Context()), "no other user")
	})
}

func TestSASLSaysThatTheBrokerHasNoAuthentication(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		require.ErrorContains(t, start(t).franz(withSCRAM("ann", "p")).Ping(t.Context()), "connect without SASL")
	})
}

func TestSASLHandshakeVersion0IsFollowedByBareMessages(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startGuarded(t, false).socket()
		s.ask(&kmsg.SASLHandshakeRequest{Mechanism: scram.Mechanism})
		step := func(message string) string {
			_, err := s.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(message))), message...))
			require.NoError(t, err)
			return string(s.frame())
		}
		proof, err := scram.NewClient("ann", annsPassword, "nonce")
		require.NoError(t, err)
		final, err := proof.Final(step(proof.First()))
		require.NoError(t, err)
		require.NoError(t, proof.Verify(step(final)))
		require.Len(t, s.ask(&kmsg.MetadataRequest{}).(*kmsg.MetadataResponse).Topics, 1)

		again := s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain}).(*kmsg.SASLHandshakeResponse)
		require.Equal(t, kerr.IllegalSaslState.Code, again.ErrorCode)
		require.True(t, s.closed())
	})
}

func TestSASLAllowsLittleBeforeTheLogin(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		for _, q := range []kmsg.Request{&kmsg.MetadataRequest{}, &kmsg.InitProducerIDRequest{}, &kmsg.SASLAuthenticateRequest{SASLAuthBytes: make([]byte, maxBeforeLogin)}} {
			s := e.socket()
			s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: scram.Mechanism})
			s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("n,,n=ann,r=nonce")})
			s.send(q)
			require.True(t, s.closed(), kmsg.NameForKey(q.Key()))
		}
		early := e.socket().ask(&kmsg.SASLAuthenticateRequest{}).(*kmsg.SASLAuthenticateResponse)
		require.Equal(t, kerr.IllegalSaslState.Code, early.ErrorCode)

		silent := e.socket()
		require.False(t, silent.closed())
		testenv.Sleep(loginTimeout)
		require.True(t, silent.closed())
	})
}

func TestSASLUserHasOnlyItsOwnRightsAndQuotas(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("secret", 1)
		e.createTopic("visible", 1)
		e.allow("visible", protocol.RightDescribe)
		ann := withSCRAM("ann", annsPassword)
		for _, topic := range []string{"secret", "visible", "missing"} {
			c := e.franz(ann, kgo.ConsumeTopics(topic), kgo.AllowAutoTopicCreation())
			require.ErrorIs(t, e.produceOne(c, topic), kerr.TopicAuthorizationFailed, topic)
			require.ErrorIs(t, c.PollFetches(t.Context()).Err(), kerr.TopicAuthorizationFailed, topic)
			c.Close()
		}
		all, err := kmsg.NewPtrMetadataRequest().RequestWith(t.Context(), e.franz(ann))
		require.NoError(t, err)
		require.Len(t, all.Topics, 2)

		_, err = e.native.PutUser(t.Context(), "ann", access.UserChange{Quotas: &access.Quotas{Messages: 1}})
		require.NoError(t, err)
		e.cluster.Settle()
		c, began := e.franz(ann, kgo.RecordPartitioner(kgo.ManualPartitioner())), time.Now()
		for range 20 {
			if time.Since(began) < 10*time.Second {
				require.NoError(t, e.produceOne(c, "orders"))
			}
		}
		require.GreaterOrEqual(t, time.Since(began), 10*time.Second, "20 messages passed a quota of one a second")
	})
}

func TestSASLReaderGetsNothingThatWasReadAheadOnceItIsDenied(t *testing.T) {
	t.Run("same leader", func(t *testing.T) { denyReader(t, false) })
	t.Run("after a change of leader", func(t *testing.T) { denyReader(t, true) })
}

func denyReader(t *testing.T, transfer bool) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		for range 20 {
			e.publish(client.Message{Key: []byte("k"), Value: make([]byte, 40<<10)})
		}
		s := e.socket()
		s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: "PLAIN"})
		s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00ann\x00" + annsPassword)})
		q := fetchFrom(0)
		p := &q.Topics[0].Partitions[0]
		p.Partition, p.PartitionMaxBytes = int32(protocol.KeyHashMurmur2.Partition([]byte("k"), 3)), 100<<10
		p.FetchOffset = s.fetch(q).next
		require.NotZero(t, p.FetchOffset)
		synctest.Wait()
		n := uint32(p.Partition)
		if transfer {
			e.cluster.Transfer("orders", n, e.cluster.Others(e.cluster.Leader("orders", n))[0])
			testenv.Sleep(time.Second)
		}

		require.NoError(t, e.native.PutRule(t.Context(), access.Rule{Name: "ann", Pattern: "orders", Rights: access.RightsOf(protocol.RightRead), Deny: true}))
		e.cluster.Settle()
		got := s.fetch(q)
		require.Empty(t, len(got.Records))
		require.ErrorIs(t, got.Err, kerr.TopicAuthorizationFailed)
	})
}

func TestSASLConnectionEndsWithItsPasswordOrItsUser(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		logIn := func(password string) (*socket, int16) {
			s := e.socket()
			s.ask(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain})
			return s, s.ask(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00ann\x00" + password)}).(*kmsg.SASLAuthenticateResponse).ErrorCode
		}
		s, _ := logIn(annsPassword)
		testenv.Sleep(loginTimeout + time.Second)
		require.False(t, s.closed())
		_, err := e.native.PutUser(t.Context(), "ann", access.UserChange{Password: new("another")})
		require.NoError(t, err)
		testenv.Sleep(time.Second)
		require.True(t, s.closed())
		_, code := logIn(annsPassword)
		require.Equal(t, kerr.SaslAuthenticationFailed.Code, code)

		s, code = logIn("another")
		require.Zero(t, code)
		require.NoError(t, e.native.DeleteUser(t.Context(), "ann"))
		testenv.Sleep(time.Second)
		require.True(t, s.closed())
		_, code = logIn("another")
		require.Equal(t, kerr.SaslAuthenticationFailed.Code, code)
	})
}

func TestSASLClientWithAWrongPasswordLocksNoOtherOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		wrong := e.franz(withSCRAM("ann", "wrong"), elsewhere)
		for range 30 {
			require.ErrorIs(t, wrong.Ping(t.Context()), kerr.SaslAuthenticationFailed)
		}
		require.NoError(t, e.franz(withSCRAM("ann", annsPassword)).Ping(t.Context()))
		corrected := e.franz(withSCRAM("ann", annsPassword), elsewhere)
		require.NoError(t, corrected.Ping(t.Context()))
		require.Regexp(t, `closed a Kafka connection.* user=ann .*invalid user`, e.logged())
	})
}

func TestSASLAuditLogNamesTheClientWithTheProxyProtocol(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, true)
		require.Error(t, e.produceOne(e.franz(withSCRAM("ann", annsPassword), elsewhere), "secret"))
		require.Regexp(t, `audit=auth user=ann peer=192\.0\.2\.7:`, e.logged())
		require.Regexp(t, `audit=denied user=ann peer=192\.0\.2\.7:`, e.logged())
	})
}

func (g *guarded) allowGroup(group string) {
	rule := access.Rule{Name: "ann", Resource: access.ResourceGroup, Pattern: group, Rights: access.RightsOf(protocol.RightRead, protocol.RightDescribe)}
	require.NoError(g.t, g.native.PutRule(g.t.Context(), rule))
	g.cluster.Settle()
}

func (g *guarded) teamOfAnn(login kgo.Opt) *team {
	g.allowGroup("billing")
	return &team{env: g.env, name: "billing", partitions: 3, holders: map[int32]string{}, writer: g.franz(login, kgo.RecordPartitioner(kgo.ManualPartitioner()))}
}

func TestSASLMembersShareAGroupAndSurviveAGatewayRestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		forwarded, repeated := withSCRAM("ann", annsPassword), withPlain("ann", annsPassword)
		g := startGuarded(t, false).teamOfAnn(forwarded)
		a := g.join("a", forwarded, kgo.DisableAutoCommit())
		g.flow()
		g.join("b", repeated, kgo.DisableAutoCommit())
		g.awaitShares(map[string]int{"a": 2, "b": 1})
		g.flow()
		g.gateways[0].restart()
		testenv.Sleep(10 * time.Second)
		g.flow()
		a.Close()
		g.awaitShares(map[string]int{"b": 3})
		g.flow()
	})
}

func TestSASLJoinWithoutTopicsNeedsTheRightToRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		g := startGuarded(t, false).teamOfAnn(withSCRAM("ann", annsPassword))
		for right, want := range map[protocol.Right]error{protocol.RightRead: nil, protocol.RightDescribe: kerr.GroupAuthorizationFailed} {
			rule := access.Rule{Name: "ann", Resource: access.ResourceGroup, Pattern: right.String(), Rights: access.RightsOf(right)}
			require.NoError(t, g.native.PutRule(t.Context(), rule))
			g.cluster.Settle()
			r := direct[*kmsg.JoinGroupResponse](g, joinRequest(rule.Pattern, new("one")))
			require.Equal(t, want, kerr.ErrorForCode(r.ErrorCode), right)
		}
	})
}

func TestSASLGroupRequestsNeedTheUsersRights(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("secret", 1)
		g, one := e.teamOfAnn(withSCRAM("ann", annsPassword)), new("one")
		g.publish()
		joined := func(group string, topics ...string) error {
			return kerr.ErrorForCode(direct[*kmsg.JoinGroupResponse](g, joinRequest(group, one, topics...)).ErrorCode)
		}
		require.Equal(t, kerr.GroupAuthorizationFailed, joined("payroll", "orders"))
		require.Equal(t, kerr.GroupAuthorizationFailed, joined("payroll"), "without topics")
		e.allow("secret", protocol.RightDescribe)
		require.Equal(t, kerr.TopicAuthorizationFailed, joined("billing", "secret"))
		require.Empty(t, g.gateways[0].members.byKey)

		require.NoError(t, g.native.CommitGroup(t.Context(), "payroll", "orders", map[uint32]uint64{0: 0}))
		m := direct[*kmsg.JoinGroupResponse](g, joinRequest("billing", one, "orders"))
		require.NoError(t, g.commitAs(m, one))
		admin := kadm.NewClient(g.writer)
		listed, err := admin.ListGroups(t.Context())
		require.NoError(t, err)
		require.Equal(t, []string{"billing"}, listed.Groups())
		_, err = admin.FetchOffsets(t.Context(), "payroll")
		require.ErrorIs(t, err, kerr.GroupAuthorizationFailed)
		_, err = admin.DeleteGroup(t.Context(), "billing")
		require.ErrorIs(t, err, kerr.GroupAuthorizationFailed)
		g.name = "payroll"
		require.Equal(t, kerr.GroupAuthorizationFailed, g.commitAs(&kmsg.JoinGroupResponse{Generation: -1}, nil))
		g.name = "billing"

		deny := access.Rule{Deny: true, Name: "ann", Resource: access.ResourceGroup, Pattern: "billing", Rights: access.RightsOf(protocol.RightRead)}
		require.NoError(t, g.native.PutRule(t.Context(), deny))
		g.cluster.Settle()
		require.Error(t, g.beatAs(m, one))
		require.Error(t, g.commitAs(m, one))
		require.Equal(t, kerr.GroupAuthorizationFailed, joined("billing", "orders"))
	})
}
