package upstream

import (
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/authn"
)

// ForwardCertificate tells the broker the client's certificate, if it has one. It precedes the login. The broker closes the
// connection when the certificate is revoked.
//
// Errors: Unauthenticated if it is revoked or too large; those of x.
func (c *Conn) ForwardCertificate(x authn.Exchange, certificate certs.Certificate) error {
	if certificate.IsZero() || c.sentCertificate || !c.NeedsAuth() {
		return nil
	}
	args := (&access.Auth{Mechanism: certs.Mechanism, Data: certificate.Encode()}).AppendTo(nil)
	if protocol.HeaderSize+len(args) > protocol.MaxFrameUnauthenticated {
		return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the subject and the URI of the client certificate are too long"}
	}
	if _, err := x(protocol.OpAuth, args); err != nil {
		return err
	}
	c.sentCertificate = true
	return nil
}
