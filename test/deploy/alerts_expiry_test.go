//go:build alerts

package deploy

import (
	"crypto/x509"
	"net"
	"time"

	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

const (
	plentyLeft = 1000 * time.Hour
	littleLeft = 24 * time.Hour
)

// installCertificate replaces a file with an old certificate for the first node, and its key. It has the name of its
// issuer, so that a client offers it to a server that trusts this file.
func (s *site) installCertificate(file string, left time.Duration) {
	forNode := func(c *x509.Certificate) { c.IPAddresses = []net.IP{net.ParseIP(s.nodes[0].addr)} }
	s.sh("mv '" + tlstest.NewAuthority(s.t, file).Issue(file, forNode, tlstest.ValidFor(left)).File() + "' " + file)
}

// withCertificates has a node and a gateway that each have a certificate, and an old and a new one for clients.
func withCertificates(s *site) {
	s.addNodes(1, "")
	for file, left := range map[string]time.Duration{"node": plentyLeft, "gateway": plentyLeft, "new": plentyLeft, "old": littleLeft} {
		s.installCertificate(file, left)
	}
	s.sh("cat old new > clients; cp node trusted")
	s.nodes[0].addFlags("--tls.cert node --tls.key node --tls.client_ca clients")
	s.nodes[0].restart()
	s.addGateway("--listen-cert gateway --listen-key gateway --tls-ca trusted --tls-cert new --tls-key new")
}

var expiryFaults = []fault{
	{"expiry nears for a node", "CertificateExpiresSoon CertificateInvalid RemoteCertificateExpiresSoon", withCertificates, func(s *site) {
		s.sh("$M produce t a --tls-ca trusted --tls-cert old --tls-key old")
		s.installCertificate("node", littleLeft)
		s.installCertificate("gateway", -time.Hour)
	}},
	{"expiry nears for a gateway", "CertificateExpiresSoon CertificateInvalid", withCertificates, func(s *site) {
		s.installCertificate("gateway", littleLeft)
		s.installCertificate("node", -time.Hour)
	}},
	{"expiry nears for a token", "TokenExpiresSoon", nodes(1, "", ""), func(s *site) {
		n := s.nodes[0]
		n.Stop(s.t)
		s.sh("$M user add admin --role admin --new-password admin-password --data-dir $DATA")
		testenv.AddExpiringToken(s.t, n.data, "admin")
		n.addFlags("--auth on")
		n.start()
	}},
}
