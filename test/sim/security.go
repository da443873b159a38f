package sim

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"math/big"
	"net"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// security is the authentication and encryption of a run. The configurations are nil without TLS.
type security struct {
	auth                  bool
	server, client, peers *tls.Config
	authorities           *workload.Authorities // of clients
}

// favorSecurity prepares the run for the workloads that are about credentials.
func (r *run) favorSecurity(kinds []workload.Kind) {
	for _, kind := range kinds {
		if kind.PrefersAuth && r.Drawn(kind.Name, kind.Percent) {
			r.Favor(50, "auth")
		}
		if kind.NeedsAuth && (len(kinds) == 1 || r.On(kind.Name, kind.Percent)) {
			r.Favor(100, "auth")
			r.Favor(50, "tls", kind.Name+".tls")
		}
	}
}

func newSecurity(r *run) security {
	s := security{auth: r.On("auth", 15), authorities: workload.NewAuthorities(r.t)}
	if !r.On("tls", 10) {
		return s
	}
	certificate, err := SelfSignedCertificate()
	if err != nil {
		r.t.Fatal(err)
	}
	authorities := x509.NewCertPool()
	authorities.AddCert(certificate.Leaf)
	// The default key exchange would take most of a seed's time.
	curves := []tls.CurveID{tls.X25519}
	s.server = &tls.Config{MinVersion: tls.VersionTLS13, Certificates: []tls.Certificate{certificate}, CurvePreferences: curves}
	s.server = s.authorities.ServerTLS(s.server)
	s.client = &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: authorities, CurvePreferences: curves}
	trust := peer.Trust{Authorities: authorities, Names: []string{"127.0.0.1"}}
	s.peers = peer.MutualTLS(func() (*tls.Certificate, error) { return &certificate, nil }, func() peer.Trust { return trust })
	s.peers.CurvePreferences = curves
	return s
}

// SelfSignedCertificate returns a certificate for the loopback address.
func SelfSignedCertificate() (tls.Certificate, error) {
	public, private, err := ed25519.GenerateKey(rand.Reader)
	if err != nil {
		return tls.Certificate{}, err
	}
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		NotBefore:             time.Now().AddDate(-1, 0, 0),
		NotAfter:              time.Now().AddDate(1, 0, 0),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth},
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	if err != nil {
		return tls.Certificate{}, err
	}
	leaf, err := x509.ParseCertificate(der)
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private, Leaf: leaf}, err
}
