package textfile

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
)

// SystemCA stands for the authorities of the host.
const SystemCA = "system"

// ErrUnpaired means that ClientTLS got a certificate without a key, or a key without a certificate.
var ErrUnpaired = errors.New("--tls-cert and --tls-key must be given together")

// ClientTLS reads a client's TLS configuration from the files of the flags --tls-ca, --tls-cert and --tls-key.
func ClientTLS(ca, cert, key string) (*tls.Config, error) {
	cfg := &tls.Config{MinVersion: tls.VersionTLS13}
	if ca != "" && ca != SystemCA {
		pem, err := ReadPEM(ca)
		if err != nil {
			return nil, fmt.Errorf("--tls-ca: %w", err)
		}
		cfg.RootCAs = x509.NewCertPool()
		if !cfg.RootCAs.AppendCertsFromPEM(pem) {
			return nil, fmt.Errorf("--tls-ca: no certificate in %s", ca)
		}
	}
	if cert == "" && key == "" {
		return cfg, nil
	}
	if cert == "" || key == "" {
		return nil, ErrUnpaired
	}
	pair, err := LoadKeyPair(cert, key)
	if err != nil {
		return nil, fmt.Errorf("--tls-cert, --tls-key: %w", err)
	}
	cfg.Certificates = []tls.Certificate{pair}
	return cfg, nil
}
