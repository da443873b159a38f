package serve

import (
	"crypto/tls"
	"crypto/x509"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/config"
)

func TestPeersAndClientsSeeSeparateCertificates(t *testing.T) {
	c := memberCredentials(t, func(cfg *config.Config) {
		cfg.Security.Cert, cfg.Security.Key = selfSigned(t, "for clients")
		cfg.Cluster.TLSCert, cfg.Cluster.TLSKey = selfSigned(t, "for nodes")
		cfg.Cluster.TLSCA, cfg.Cluster.TLSNames = cfg.Cluster.TLSCert, "mq1, 127.0.0.1"
	})
	forNodes, err := c.peerTLS().GetCertificate(nil)
	require.NoError(t, err)
	require.Equal(t, "for nodes", forNodes.Leaf.Subject.CommonName)
	listener, err := c.certificate.Config().GetConfigForClient(nil)
	require.NoError(t, err)
	verify := func(leaf *x509.Certificate) error {
		return c.peerTLS().VerifyConnection(tls.ConnectionState{PeerCertificates: []*x509.Certificate{leaf}})
	}
	require.ErrorContains(t, verify(listener.Certificates[0].Leaf), "unknown authority")

	for want, edit := range map[string]func(*config.Cluster){
		"cluster.tls_names lists none": func(k *config.Cluster) { k.TLSNames = "mq1" },
		"needs a restart":              func(k *config.Cluster) { k.TLSNames = "off" },
		"unknown authority":            func(k *config.Cluster) { k.TLSCA = c.config.Security.Cert },
		"does not match":               func(k *config.Cluster) { k.TLSKey = c.config.Security.Key },
	} {
		next := *c.config
		edit(&next.Cluster)
		_, err := c.reload(&next)
		require.ErrorContains(t, err, want)
		require.NoError(t, verify(forNodes.Leaf), "a refused reload changes nothing")
	}
}

func TestPeerTLSKeysAreCheckedTogether(t *testing.T) {
	const pair = "cluster.tls_cert = c\ncluster.tls_key = k\n"
	const complete = pair + "cluster.tls_ca = a\ncluster.tls_names = n\n"
	for text, want := range map[string]string{
		complete:                                        "",
		complete + "cluster.tls_mode = optional":        "cluster.secret_file",
		pair + "cluster.tls_ca = a":                     "set cluster.tls_names",
		"tls.cert = c\ntls.key = k\ncluster.tls_ca = a": "set cluster.tls_names",
		pair + "cluster.tls_names = n":                  "cluster.tls_ca is off",
		"cluster.tls_key = k":                           "must be set together",
		"cluster.tls_names = a,,b":                      "is not a DNS name",
		"cluster.tls_names = mq*.example.com":           "is not a DNS name",
		"cluster.tls_names = mq1 mq2":                   "is not a DNS name",
	} {
		_, err := config.Load(config.Sources{Text: []byte(text)})
		if want == "" {
			require.NoError(t, err)
		} else {
			require.ErrorContains(t, err, want, text)
		}
	}
}
