package peer

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
)

// MutualTLS returns the configuration of Options.TLS. Both sides present what certificate returns, and accept any
// server certificate that authorities issued. Both functions are called in each handshake.
// Host names are not compared, because a node's address may change.
func MutualTLS(certificate func() (*tls.Certificate, error), authorities func() *x509.CertPool) *tls.Config {
	return &tls.Config{
		MinVersion:           tls.VersionTLS13,
		GetCertificate:       func(*tls.ClientHelloInfo) (*tls.Certificate, error) { return certificate() },
		GetClientCertificate: func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return certificate() },
		ClientAuth:           tls.RequireAnyClientCert,
		InsecureSkipVerify:   true, // replaced by VerifyConnection
		VerifyConnection: func(s tls.ConnectionState) error {
			if len(s.PeerCertificates) == 0 {
				return errors.New("the node presented no certificate")
			}
			o := x509.VerifyOptions{Roots: authorities(), Intermediates: x509.NewCertPool()}
			for _, c := range s.PeerCertificates[1:] {
				o.Intermediates.AddCert(c)
			}
			_, err := s.PeerCertificates[0].Verify(o)
			return err
		},
	}
}
