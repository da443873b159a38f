package server_test

import (
	"cmp"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"io"
	"math/big"
	"net"
	"net/netip"
	"os"
	"path/filepath"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv"
)

// authority signs certificates.
type authority struct {
	t    testing.TB
	dir  string
	cert *x509.Certificate
	key  *ecdsa.PrivateKey
	pool *x509.CertPool
}

func newAuthority(t testing.TB, name string) *authority {
	a := &authority{t: t, dir: t.TempDir(), pool: x509.NewCertPool()}
	var err error
	a.key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	template := &x509.Certificate{SerialNumber: big.NewInt(1), Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign}
	der, err := x509.CreateCertificate(rand.Reader, template, template, &a.key.PublicKey, a.key)
	require.NoError(t, err)
	a.cert, err = x509.ParseCertificate(der)
	require.NoError(t, err)
	a.pool.AddCert(a.cert)
	a.write("ca.pem", "CERTIFICATE", der)
	return a
}

func (a *authority) write(name, kind string, der []byte) string {
	path := filepath.Join(a.dir, name)
	require.NoError(a.t, os.WriteFile(path, pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der}), 0o600))
	return path
}

// sign writes a certificate of a name, and its key.
func (a *authority) sign(name string) (cert, key string) {
	k, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(a.t, err)
	serial, err := rand.Int(rand.Reader, big.NewInt(1<<60))
	require.NoError(a.t, err)
	template := &x509.Certificate{SerialNumber: serial, Subject: pkix.Name{CommonName: name}, NotBefore: time.Now().Add(-time.Hour), NotAfter: time.Now().Add(time.Hour),
		DNSNames: []string{"localhost"}, IPAddresses: []net.IP{net.IPv4(127, 0, 0, 1)}, ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}}
	der, err := x509.CreateCertificate(rand.Reader, template, a.cert, &k.PublicKey, a.key)
	require.NoError(a.t, err)
	raw, err := x509.MarshalPKCS8PrivateKey(k)
	require.NoError(a.t, err)
	return a.write(name+".pem", "CERTIFICATE", der), a.write(name+"-key.pem", "PRIVATE KEY", raw)
}

// pair is sign for a client.
func (a *authority) pair(name string) tls.Certificate {
	c, err := tls.LoadX509KeyPair(a.sign(name))
	require.NoError(a.t, err)
	return c
}

// handshakeTLS connects and returns the result of the TLS handshake.
func handshakeTLS(t testing.TB, addr string, cfg *tls.Config) (*tls.Conn, error) {
	t.Helper()
	cfg = cfg.Clone()
	cfg.ServerName = cmp.Or(cfg.ServerName, "127.0.0.1")
	nc := tls.Client(dialConn(t, addr), cfg)
	return nc, nc.Handshake()
}

// dialTLS is dial over TLS.
func dialTLS(t testing.TB, addr string, cfg *tls.Config) *peer {
	t.Helper()
	nc, err := handshakeTLS(t, addr, cfg)
	require.NoError(t, err)
	return newPeer(t, nc)
}

// withTLS gives a server a certificate of the authority.
func withTLS(t testing.TB, a *authority, clientCA string) (func(*server.Options), *guard.Certificate) {
	cert, key := a.sign("broker")
	c, err := guard.OpenCertificate(cert, key, clientCA, nil)
	require.NoError(t, err)
	return func(o *server.Options) { o.TLS = c.Config() }, c
}

func TestTLSEncryptsThroughTheCopyPath(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := startBroker(t, brokertest.Options{Server: option})
		p := dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		require.Equal(t, uint16(tls.VersionTLS13), p.nc.(*tls.Conn).ConnectionState().Version)
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		o := p.open("t", 0)
		big := string(make([]byte, 100_000))
		want := []string{"0:small", "1:" + big, "2:last"}
		p.publish(o.Handle, protocol.LevelTopic, "small")
		p.publish(o.Handle, protocol.LevelTopic, big)
		p.publish(o.Handle, protocol.LevelTopic, "last")
		p.subscribe(o.Handle, 1, protocol.Subscribe{Credit: 1 << 30})
		list, _ := p.collect(0, 3)
		require.Equal(t, want, list)
		require.Zero(t, stat(b, "bytes_sendfile"))
		require.Greater(t, stat(b, "bytes_copied"), uint64(len(big)))
		require.NoError(t, p.nc.(*tls.Conn).CloseWrite())
		p.eof()
	})
}

func TestTLSRefusesPlaintextOldVersionsAndUnknownAuthorities(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := testenv.Start(t, brokertest.Options{Server: option})
		plain := dial(t, b.Addr())
		plain.write(request(protocol.OpHello, 0, 0, 1, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		got, _ := io.ReadAll(plain.nc) // an alert of TLS, and the end
		require.Less(t, len(got), protocol.HeaderSize)
		for name, cfg := range map[string]*tls.Config{
			"1.2":     {RootCAs: a.pool, MaxVersion: tls.VersionTLS12},
			"foreign": {RootCAs: newAuthority(t, "other").pool},
			"name":    {RootCAs: a.pool, ServerName: "elsewhere"},
		} {
			_, err := handshakeTLS(t, b.Addr(), cfg)
			require.Error(t, err, name)
		}
		require.NoError(t, dial(t, b.Addr()).nc.Close()) // a TCP probe is no error
		// Nor is a client that exits during its handshake.
		leaving := dial(t, b.Addr()).nc
		closeSocket := func(tls.ConnectionState) error { return leaving.Close() }
		require.Error(t, tls.Client(leaving, &tls.Config{RootCAs: a.pool, ServerName: "127.0.0.1", VerifyConnection: closeSocket}).Handshake())
		synctest.Wait()
		require.EqualValues(t, 4, stat(b, "tls_handshake_errors"))
		require.Zero(t, stat(b, "connections"))
	})
}

// TestTLSIdleConnectionsHoldNoBuffers: what waits for its peer holds nothing of the budget.
func TestTLSIdleConnectionsHoldNoBuffers(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := testenv.Start(t, brokertest.Options{Server: option})
		for range 20 {
			p := dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
			p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		}
		synctest.Wait()
		require.Zero(t, stat(b, "bytes_buffered"))
		require.Equal(t, uint64(20), stat(b, "connections"))
		require.Zero(t, stat(b, "connections_strangers"))
	})
}

func TestTLSSlowHandshakesAreBoundedInTimeAndNumber(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) {
			option(o)
			o.Strangers = 5
		}})
		var slow []net.Conn
		for range 5 {
			nc := dialConn(t, b.Addr())
			_, err := nc.Write([]byte{22, 3, 1})
			require.NoError(t, err)
			slow = append(slow, nc)
		}
		synctest.Wait()
		require.EqualValues(t, 5, stat(b, "connections_strangers"))
		newer := dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		newer.must(newer.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		synctest.Wait()
		require.EqualValues(t, 4, stat(b, "connections_strangers"), "it has replaced the oldest")
		for _, nc := range slow {
			_, err := io.ReadAll(nc)
			require.False(t, asTimeout(err, new(net.Error)))
		}
		synctest.Wait()
		require.Zero(t, stat(b, "connections_strangers"))
		p := dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
	})
}

func TestTLSClientCertificatesAuthenticate(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, filepath.Join(a.dir, "ca.pem"))
		s := startSecured(t, option)
		s.user("app", access.RoleProducer)
		hello := func(c tls.Certificate) (*peer, uint64) {
			p := dialTLS(t, s.Addr(), &tls.Config{RootCAs: a.pool, Certificates: []tls.Certificate{c}})
			var reply protocol.HelloReply
			require.NoError(t, reply.Decode(p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))))
			return p, reply.Features & protocol.FeatureAuth
		}
		p, asked := hello(a.pair("app"))
		require.Zero(t, asked)
		p.create("t")
		require.Equal(t, protocol.Denied, p.refused(p.call(protocol.OpTopicDelete, 0, 0, "t", nil)).Code)
		stranger, asked := hello(a.pair("nobody"))
		require.NotZero(t, asked, "a certificate without a user opens nothing")
		_, refused := stranger.scram("root", "root's")
		require.Nil(t, refused)
		stranger.must(stranger.call(protocol.OpUserDelete, 0, 0, "app", nil))
		p.eof()
		for name, certs := range map[string][]tls.Certificate{"none": nil, "foreign": {newAuthority(t, "other").pair("app")}} {
			nc, err := handshakeTLS(t, s.Addr(), &tls.Config{RootCAs: a.pool, Certificates: certs})
			if err == nil { // in TLS 1.3 the client learns it with its first read
				_, err = nc.Read(make([]byte, 1))
				nc.Close()
			}
			require.Error(t, err, name)
		}
	})
}

func TestTLSCertificatesReloadWithoutDroppingConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a, later := newAuthority(t, "ca"), newAuthority(t, "later")
		cert, key := a.sign("broker")
		failures := make(chan error, 10)
		c, err := guard.OpenCertificate(cert, key, "", func(err error) { failures <- err })
		require.NoError(t, err)
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.TLS = c.Config() }})
		old := dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		old.must(old.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		replace := func(with *authority) {
			newCert, newKey := with.sign("broker")
			for from, to := range map[string]string{newCert: cert, newKey: key} {
				text, err := os.ReadFile(from)
				require.NoError(t, err)
				require.NoError(t, os.WriteFile(to, text, 0o600))
			}
		}
		replace(later)
		require.NoError(t, c.Reload())
		dialTLS(t, b.Addr(), &tls.Config{RootCAs: later.pool})
		old.must(old.call(protocol.OpStats, 0, 0, "", nil))
		require.NoError(t, os.WriteFile(key, []byte("no key"), 0o600))
		require.Error(t, c.Reload())
		dialTLS(t, b.Addr(), &tls.Config{RootCAs: later.pool})
		replace(a)                 // and nobody says so
		testenv.Sleep(time.Second) // the files are checked once a second
		dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})

		require.NoError(t, os.Remove(key))
		testenv.Sleep(time.Second)
		dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		require.Len(t, failures, 1)
		require.ErrorIs(t, <-failures, os.ErrNotExist)
		_, err = guard.OpenCertificate(cert, key, "", nil)
		require.ErrorIs(t, err, os.ErrNotExist)
		_, err = guard.OpenCertificate(cert, cert, "", nil)
		require.Error(t, err)
		cert, key = a.sign("again")
		_, err = guard.OpenCertificate(cert, key, key, nil)
		require.ErrorContains(t, err, "no CA certificate")
	})
}

// proxied is the header of a proxy that speaks for a client at 203.0.113.7:4000.
var proxied = []byte("\r\n\r\n\x00\r\nQUIT\n\x21\x11\x00\x0c\xcb\x00\x71\x07\x7f\x00\x00\x01\x0f\xa0\x1d\xe6")

func TestProxyHeaderOfAListedProxySetsTheClientAddress(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		s := startSecured(t, option, func(o *server.Options) { o.Proxies = []netip.Prefix{netip.MustParsePrefix("127.0.0.0/8")} })
		raw := dialConn(t, s.Addr())
		_, err := raw.Write(proxied)
		require.NoError(t, err)
		p := newPeer(t, tls.Client(raw, &tls.Config{RootCAs: a.pool, ServerName: "localhost"}))
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		_, refused := p.scram("root", "wrong")
		require.Equal(t, protocol.Unauthenticated, refused.Code)
		require.Contains(t, s.log.about("auth_failed")[0], "peer=203.0.113.7:4000")
		_, err = handshakeTLS(t, s.Addr(), &tls.Config{RootCAs: a.pool})
		require.Error(t, err, "a listed proxy has to send it")
	})
}

func TestProxyHeaderOfAnUnlistedPeerIsNotTrusted(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s := startSecured(t, func(o *server.Options) { o.Proxies = []netip.Prefix{netip.MustParsePrefix("192.0.2.0/24")} })
		p := dial(t, s.Addr())
		p.write(proxied)
		h, reason := p.frame()
		require.Equal(t, protocol.BadFrame, h.GoAwayStatus())
		require.Contains(t, string(reason), "listen.proxies")
		p.eof()
		s.as("root")
	})
}

// A TLS connection waits for data by reading one byte. Bytes that the broker discards leave its buffer empty,
// which must not turn every following read into such a wait.
func TestTLSRefusedRunIsDiscardedInLargeReads(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		a := newAuthority(t, "ca")
		option, _ := withTLS(t, a, "")
		b := testenv.Start(t, brokertest.Options{Server: option})
		p := dialTLS(t, b.Addr(), &tls.Config{RootCAs: a.pool})
		p.must(p.call(protocol.OpHello, 0, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}))
		const unknown = 77
		p.write(run(protocol.LevelTopic, unknown, 1, sized(1000, 1000)))
		_, refused := p.ack(unknown)
		require.ErrorIs(t, refused, protocol.UnknownHandle)
		synctest.Wait()
		require.Less(t, stat(b, "reads"), uint64(1000), "reads for 1 MB")
		require.Zero(t, stat(b, "bytes_buffered"))
		require.Zero(t, p.publish(p.open("t", 0).Handle, protocol.LevelTopic, "v"))
	})
}
