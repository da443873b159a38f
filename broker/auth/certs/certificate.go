// Package certs decides whom a client's certificate identifies, and for how long it is accepted. It also finds the
// certificates and tokens that expire soon, for health, metrics, the log and --check-config. The broker and the
// gateway share it.
package certs

import (
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/base64"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/tlsio"
	"github.com/millrace-mq/millrace/protocol"
)

// Mechanism is the AUTH step with which a gateway describes its client's certificate before any login. Its one message
// is that of Certificate.Encode. It proves nothing, and ends the connection when the certificate is revoked.
const Mechanism = "CLIENT-CERTIFICATE"

// FingerprintPrefix begins every result of Fingerprint.
const FingerprintPrefix = "tbs-sha256:"

// Fingerprint identifies one certificate by its signed part. The usual fingerprint includes the signature, which the
// holder of a revoked certificate can change without invalidating it if the authority uses ECDSA.
func Fingerprint(c *x509.Certificate) string {
	return fmt.Sprintf("%s%x", FingerprintPrefix, sha256.Sum256(c.RawTBSCertificate))
}

// Certificate has the names of a verified certificate. It can be a map key. The zero value means that there is none.
type Certificate struct {
	CommonName string
	Subject    string // the distinguished name, as Kafka writes it
	URI        string // empty unless there is exactly one

	rawSubject   string
	fingerprints string // its own and those of its authorities, separated by spaces
}

// IsDNOrURI reports whether a name could be a certificate's distinguished name or URI.
func IsDNOrURI(name string) bool { return strings.ContainsAny(name, "=:") }

// Of returns the client's certificate of a server's connection. It is zero without TLS, and until the handshake is
// complete.
func Of(nc net.Conn) Certificate {
	encrypted, ok := nc.(*tls.Conn)
	if !ok {
		return Certificate{}
	}
	state := encrypted.ConnectionState()
	if !state.HandshakeComplete || len(state.VerifiedChains) == 0 {
		return Certificate{}
	}
	if chain := tlsio.ClientChain(encrypted); chain != nil { // the listener is Monitored
		return ofChain(chain)
	}
	return ofChain(slices.Concat(state.VerifiedChains...))
}

// ofChain describes a certificate that is followed by any of its authorities.
func ofChain(chain []*x509.Certificate) Certificate {
	var fingerprints []string
	for _, link := range chain {
		if f := Fingerprint(link); !slices.Contains(fingerprints, f) {
			fingerprints = append(fingerprints, f)
		}
	}
	leaf := chain[0]
	c := Certificate{rawSubject: string(leaf.RawSubject), fingerprints: strings.Join(fingerprints, " ")}
	c.Subject, c.CommonName = subjectNames(leaf.RawSubject)
	if len(leaf.URIs) == 1 && leaf.URIs[0].IsAbs() { // without a scheme it could be any user's name
		c.URI = leaf.URIs[0].String()
	}
	return c
}

// IsZero reports whether there is no certificate.
func (c Certificate) IsZero() bool { return c.fingerprints == "" }

// Fingerprint returns the certificate's own fingerprint.
func (c Certificate) Fingerprint() string {
	own, _, _ := strings.Cut(c.fingerprints, " ")
	return own
}

// Name returns the distinguished name, or the URI of a certificate that has one and no common name.
func (c Certificate) Name() string {
	if c.CommonName == "" && c.URI != "" {
		return c.URI
	}
	return c.Subject
}

// Encode returns three lines: the subject's DER in base64, the fingerprints and the URI. The broker derives the other
// names, so that a gateway cannot combine one user's common name with another's distinguished name.
func (c Certificate) Encode() string {
	return base64.StdEncoding.EncodeToString([]byte(c.rawSubject)) + "\n" + c.fingerprints + "\n" + c.URI
}

// Decode reverses Encode.
func Decode(text string) (Certificate, error) {
	lines := strings.Split(text, "\n")
	subject, err := base64.StdEncoding.DecodeString(lines[0])
	if err != nil || len(lines) != 3 || !strings.HasPrefix(lines[1], FingerprintPrefix) {
		return Certificate{}, errors.New("want three lines: a subject in base64, fingerprints and a URI")
	}
	c := Certificate{rawSubject: string(subject), fingerprints: lines[1], URI: lines[2]}
	c.Subject, c.CommonName = subjectNames(subject)
	return c, nil
}

// Revoked returns the refusal of a certificate that an access rule revokes, or nil. A rule can match any of the
// certificate's names, the user that m maps it to, or the fingerprint of the certificate or of one of its authorities.
// m may be nil.
func (c Certificate) Revoked(t *auth.Table, m *Mapping) *protocol.Error {
	names := []string{c.CommonName, c.Subject, c.URI}
	if m != nil {
		names = append(names, m.userOf(c))
	}
	rule := t.CertificateRevocation(names, strings.Fields(c.fingerprints))
	if rule == nil {
		return nil
	}
	return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the client certificate is revoked by the rule: " + rule.String()}
}
