package prepare

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/internal/textfile"
)

const (
	authorityValidity = 20 * 365 * day
	backdating        = day // for hosts whose clocks are behind
)

// authority is a certificate authority. Clients trust one and nodes another, so no certificate serves both.
type authority struct {
	certificate *x509.Certificate
	key         crypto.PrivateKey
}

// newKey returns a P-256 key, which unlike Ed25519 works in browsers.
func newKey() (key *ecdsa.PrivateKey, encoded string, err error) {
	if key, err = ecdsa.GenerateKey(elliptic.P256(), rand.Reader); err != nil {
		return nil, "", err
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	return key, string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})), err
}

func encodeCertificate(der []byte) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}))
}

// createAuthority generates a self-signed certificate authority named after title, and adds its files base.crt and
// base.key to files.
func createAuthority(files *fileSet, base, title string, now time.Time) error {
	key, encodedKey, err := newKey()
	if err != nil {
		return err
	}
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: title + " " + rand.Text()[:8]}, // a trust store may hold several
		NotBefore:             now.Add(-backdating),
		NotAfter:              now.Add(authorityValidity),
		KeyUsage:              x509.KeyUsageCertSign,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), key)
	if err != nil {
		return err
	}
	files.create(base+".key", encodedKey)
	files.create(base+".crt", encodeCertificate(der))
	return nil
}

// readAuthority loads the certificate authority in base.crt and base.key, from the files that this command is about to
// write or else from the disk.
func readAuthority(files *fileSet, base string) (authority, error) {
	cert, err := files.read(base + ".crt")
	if err != nil {
		return authority{}, err
	}
	key, err := files.read(base + ".key")
	if err != nil {
		return authority{}, err
	}
	pair, err := textfile.ParseKeyPair(cert, key)
	if err != nil {
		return authority{}, fmt.Errorf("%s.crt with its key: %w", base, err)
	}
	return authority{pair.Leaf, pair.PrivateKey}, nil
}

func readCertificate(files *fileSet, name string) (*x509.Certificate, error) {
	text, err := files.read(name)
	if err != nil {
		return nil, err
	}
	block, _ := pem.Decode(text)
	if block == nil {
		return nil, fmt.Errorf("%s has no certificate", name)
	}
	certificate, err := x509.ParseCertificate(block.Bytes)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return certificate, nil
}

// encoded returns the authority's certificate as PEM.
func (a authority) encoded() string { return encodeCertificate(a.certificate.Raw) }

// sign returns a server's certificate as PEM. It cannot log in as a client.
func (a authority) sign(key crypto.PublicKey, names []string, now, expires time.Time) (string, error) {
	if end := a.certificate.NotAfter; expires.After(end) {
		return "", fmt.Errorf("the authority expires on %s, before the certificate would: lower --expires", end.Format(time.DateOnly))
	}
	const maxCommonName = 64 // RFC 5280
	template := &x509.Certificate{
		Subject:               pkix.Name{CommonName: names[0][:min(len(names[0]), maxCommonName)]},
		NotBefore:             now.Add(-backdating),
		NotAfter:              expires,
		KeyUsage:              x509.KeyUsageDigitalSignature,
		ExtKeyUsage:           []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth},
		BasicConstraintsValid: true,
	}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, a.certificate, key, a.key)
	return encodeCertificate(der), err
}
