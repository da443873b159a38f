package peer

import (
	"crypto/tls"
	"crypto/x509"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestStreamsResumeTLSUntilTheAuthorityChanges(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		var dialerCert atomic.Pointer[tls.Certificate]
		var acceptorTrust atomic.Pointer[x509.CertPool]
		renew := func() {
			own, trust := newTLS(t)
			cert, err := own()
			require.NoError(t, err)
			dialerCert.Store(cert)
			acceptorTrust.Store(trust().Authorities)
		}
		renew()
		p := startPair(t, func(a, b *Options, _ []meta.Node) {
			certB, trustB := newTLS(t)
			a.TLS = MutualTLS(func() (*tls.Certificate, error) { return dialerCert.Load(), nil }, trustB)
			b.TLS = MutualTLS(certB, func() Trust { return Trust{Authorities: acceptorTrust.Load(), Names: []string{"node"}} })
		})
		resumes := func() bool {
			nc, err := p.a.Stream(t.Context(), 2)
			require.NoError(t, err)
			defer hangUp(nc)
			return nc.(*tls.Conn).ConnectionState().DidResume
		}
		require.False(t, resumes())
		require.True(t, resumes())
		renew()
		require.False(t, resumes())
		require.True(t, resumes())

		acceptorTrust.Store(x509.NewCertPool())
		_, err := p.a.Stream(t.Context(), 2)
		require.Error(t, err, "a ticket does not outlast the trust in its certificate")
	})
}

func TestSilentConnectionsKeepNoNodeOut(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := startPair(t, nil)
		for range maxHandshakes {
			nc, err := p.a.options.Dial(t.Context(), p.members[1].Peer)
			require.NoError(t, err)
			defer nc.Close()
		}
		nc, err := p.a.Stream(t.Context(), 2)
		require.NoError(t, err)
		hangUp(nc)
		_, evicted := p.b.handshakes.Stats()
		require.EqualValues(t, 1, evicted)
	})
}
