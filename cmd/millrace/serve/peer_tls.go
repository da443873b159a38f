package serve

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// peerKeyPair returns the files of the certificate that a node presents to other nodes.
func peerKeyPair(cfg *config.Config) (cert, key string) {
	if cfg.Cluster.TLSCert != "off" {
		return cfg.Cluster.TLSCert, cfg.Cluster.TLSKey
	}
	return cfg.Security.Cert, cfg.Security.Key
}

// peerCertificateKey returns the configuration key that names the certificate which this node presents to other nodes,
// for messages: cluster.tls_cert if that is set, and otherwise tls.cert.
func peerCertificateKey(cfg *config.Config) string {
	if cfg.Cluster.TLSCert != "off" {
		return keyPeerCert
	}
	return "tls.cert"
}

// openPeerCertificate reads the files of peerKeyPair. failed is called when they cannot be read later.
func openPeerCertificate(cfg *config.Config, failed func(error)) (*guard.Certificate, error) {
	cert, key := peerKeyPair(cfg)
	return guard.OpenCertificate(cert, key, "", failed)
}

// peerNames returns the entries of cluster.tls_names.
func peerNames(cfg *config.Config) (names []string) {
	if cfg.Cluster.TLSNames == "off" {
		return nil
	}
	for name := range strings.SplitSeq(cfg.Cluster.TLSNames, ",") {
		names = append(names, strings.TrimSpace(name))
	}
	return names
}

// peerTLS returns the configuration of mutual TLS between nodes, or nil if there is none.
func (c *credentials) peerTLS() *tls.Config {
	if c.peerCertificate == nil {
		return nil
	}
	return mutualTLS(c.peerCertificate, func() peer.Trust { return c.current().trust })
}

// OfflinePeerTLS returns the TLS configuration with which a command that runs without a broker, such as cluster
// recover, asks other nodes for their IDs. It returns nil if the nodes do not use TLS. It reads no cluster secret,
// since that question needs none.
func OfflinePeerTLS(cfg *config.Config) (*tls.Config, error) {
	authorities, err := readAuthorities(cfg.Cluster.TLSCA)
	if authorities == nil {
		return nil, err
	}
	certificate, err := openPeerCertificate(cfg, nil)
	if err != nil {
		return nil, err
	}
	trust := peer.Trust{Authorities: authorities, Names: peerNames(cfg)}
	return mutualTLS(certificate, func() peer.Trust { return trust }), nil
}

// mutualTLS returns the TLS configuration between nodes. Each handshake uses the current certificate and trust, so both
// can be reloaded.
func mutualTLS(certificate *guard.Certificate, trust func() peer.Trust) *tls.Config {
	listener := certificate.Config()
	return peer.MutualTLS(func() (*tls.Certificate, error) {
		current, err := listener.GetConfigForClient(nil)
		if err != nil {
			return nil, err
		}
		return &current.Certificates[0], nil
	}, trust)
}

// readPeerChain returns the certificate that a node presents to other nodes, followed by its intermediates.
func readPeerChain(cfg *config.Config) (chain []*x509.Certificate, err error) {
	cert, key := peerKeyPair(cfg)
	pair, err := textfile.LoadKeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("certificate %s with key %s: %w", cert, key, err)
	}
	for _, der := range pair.Certificate {
		certificate, err := x509.ParseCertificate(der)
		if err != nil {
			return nil, fmt.Errorf("certificate %s: %w", cert, err)
		}
		chain = append(chain, certificate)
	}
	return chain, nil
}

// checkPeerCertificate reports a problem if nodes with the same configuration would refuse this node's certificate, so
// that the mistake is found before the node is cut off. A certificate that is merely outside its validity period
// passes, since the clock may be wrong.
func checkPeerCertificate(cfg *config.Config, trust peer.Trust) config.Problems {
	if trust.Authorities == nil {
		return nil
	}
	key := peerCertificateKey(cfg)
	chain, err := readPeerChain(cfg)
	if err != nil {
		return config.Problems{problemOf(cfg, key, err)}
	}
	err = trust.Verify(chain)
	// The clock may be wrong just after booting, and a service is not started again after a configuration error.
	invalid, ok := errors.AsType[x509.CertificateInvalidError](err)
	wrongTime := ok && invalid.Reason == x509.Expired
	if err == nil || wrongTime {
		return nil
	}
	return config.Problems{problemOf(cfg, key, fmt.Errorf("nodes with this cluster.tls_ca and cluster.tls_names would refuse it: %w", err))}
}

// peerTLSWarnings returns the weaknesses of a member's TLS configuration.
func peerTLSWarnings(cfg *config.Config) (warnings []string) {
	if cfg.Listen.Peer == "off" || cfg.Cluster.TLSCA == "off" {
		return nil
	}
	if cfg.Cluster.TLSMode == "optional" {
		warnings = append(warnings, "other nodes may connect in plaintext: set cluster.tls_mode = required once every node has TLS")
	}
	return warnings
}
