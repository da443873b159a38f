package kafka

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// commonName returns that of the client's verified certificate, or "".
func (c *conn) commonName() string {
	encrypted, ok := c.nc.(*tls.Conn)
	if !ok {
		return ""
	}
	chains := encrypted.ConnectionState().VerifiedChains
	if len(chains) == 0 {
		return ""
	}
	return chains[0][0].Subject.CommonName
}

// logInByCertificate asks the broker to take the client for the user that its certificate names. If the broker refuses,
// the client can still log in with SASL.
func (c *conn) logInByCertificate() error {
	readToken := c.server.config.CertificateToken
	if readToken == nil || c.loggedIn() {
		return nil
	}
	name := c.commonName()
	if c.uncertified = access.ValidUser(name); c.uncertified != nil {
		return nil
	}
	token, err := readToken()
	if err != nil {
		c.uncertified = err
		return nil
	}
	ctx, cancel := context.WithTimeout(c.closing, requestTimeout)
	defer cancel()
	as := upstream.Credentials{Token: token, CommonName: name}
	err = c.broker.transport.LoginThrough(func(op protocol.Opcode, args []byte) ([]byte, error) {
		return c.broker.Ask(ctx, op, 0, "", encoded(args))
	}, as)
	switch {
	case errors.Is(err, protocol.Unauthenticated), errors.Is(err, protocol.Denied), errors.Is(err, protocol.Unsupported):
		c.uncertified = err
		return nil
	case err != nil: // the client should try again, and not suspect its settings
		c.setResetOnClose(true)
		c.close()
		return err
	}
	c.user, c.certified = name, true
	c.broker.route(as)
	c.welcome()
	return nil
}

// missingLogin returns why a client that has not logged in is disconnected.
func (c *conn) missingLogin() error {
	switch {
	case c.uncertified != nil:
		return fmt.Errorf("%w or its certificate: %v", errNoLogin, c.uncertified)
	case c.commonName() != "":
		return fmt.Errorf("%w; a certificate is a login only with --kafka-certificate-token", errNoLogin)
	}
	return errNoLogin
}

// needlessSASL returns why a client that needs no login cannot use SASL.
func (c *conn) needlessSASL() error {
	if c.certified {
		return fmt.Errorf("the client's certificate has logged it in as %s: connect without SASL", c.user)
	}
	return errNoSASL
}
