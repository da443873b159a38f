package kafka

import (
	"context"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/authn"
)

// certificate returns the client's verified certificate, if it has one.
func (c *conn) certificate() certs.Certificate { return certs.Of(c.nc) }

// connectFor prepares the client's connection to the broker before a request with the given API key. If there is no
// connection yet, it opens one, passes on the client's TLS certificate, and tries to log in with that certificate. It
// replaces a connection whose node has stopped.
//
// A client that begins SASL gives up its login by certificate and gets a new connection. Otherwise, creating a user or
// an ACL for the certificate could lock out a client that is configured for SASL.
func (c *conn) connectFor(key kmsg.Key) error {
	usesSASL := key == kmsg.SASLHandshake
	if usesSASL && c.certified && !c.pastLogin {
		c.unanswered.Wait()
		// Remove the callback first, so that giving up this connection does not end the client's.
		c.broker.OnRetire(func() {})
		c.broker.release()
		c.broker, c.user, c.certified = nil, "", false
	}
	// Once the client has sent a request that needs a login, it can no longer switch to SASL.
	c.pastLogin = c.pastLogin || !beforeLogin(key)
	if c.broker != nil && isRetired(c.broker) {
		return c.reconnect()
	}
	if c.broker != nil {
		return nil
	}
	if err := c.connect(); err != nil {
		return err
	}
	certificate := c.certificate()
	if certificate.IsZero() || c.loggedIn() {
		return nil
	}
	ctx, cancel := context.WithTimeout(c.closing, requestTimeout)
	defer cancel()
	ask := func(op protocol.Opcode, args []byte) ([]byte, error) {
		return c.broker.Ask(ctx, op, 0, "", encoded(args))
	}
	err := c.broker.transport.ForwardCertificate(ask, certificate)
	if err == nil && !usesSASL && c.server.config.CertificateToken != nil {
		err = c.logInByCertificate(ask, certificate)
	}
	// The failure is not about the certificate. A reset makes the client try again, and not suspect its settings.
	if err != nil && !errors.Is(err, protocol.Unauthenticated) {
		c.setResetOnClose(true)
		c.close()
	}
	return err
}

// logInByCertificate asks the broker to take the client for the user that its certificate names. If the broker refuses,
// the client can still log in with SASL.
func (c *conn) logInByCertificate(ask authn.Exchange, certificate certs.Certificate) error {
	// The gateway vouches for the certificate with a token of its own. A failure is kept in certificateErr, so that
	// missingLogin can explain the disconnection if no SASL login follows.
	token, err := c.server.config.CertificateToken()
	if err != nil {
		c.certificateErr = err
		return nil
	}
	var reply access.AuthReply
	as := upstream.Credentials{Token: token, Certificate: certificate, ByCertificate: true}
	err = c.broker.transport.LoginThrough(func(op protocol.Opcode, args []byte) ([]byte, error) {
		payload, err := ask(op, args)
		if err == nil {
			err = reply.Decode(payload)
		}
		return payload, err
	}, as)
	switch {
	case errors.Is(err, protocol.Unauthenticated), errors.Is(err, protocol.Denied):
		c.certificateErr = err
		return nil
	case err != nil:
		return err
	}
	c.user, c.certified = reply.User, true
	// Keep the credentials, to log in at the leaders of partitions too.
	c.broker.route(as)
	c.endLoginLimits()
	return nil
}

// missingLogin returns why a client that has not logged in is disconnected.
func (c *conn) missingLogin() error {
	switch {
	case c.certificateErr != nil:
		return fmt.Errorf("%w or its certificate: %v", errNoLogin, c.certificateErr)
	case !c.certificate().IsZero() && c.server.config.CertificateToken == nil:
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
