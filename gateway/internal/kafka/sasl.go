package kafka

import (
	"cmp"
	"context"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

const (
	plain        = "PLAIN"
	maxLoginName = 255 // bytes of a name that tell users apart
)

var (
	errNoLogin = errors.New("the broker requires authentication, and the client did not log in with SASL")
	errNoSASL  = errors.New("this broker has no authentication: connect without SASL")
)

// login is a SASL exchange in progress.
type login struct {
	mechanism string // empty before the handshake
	bare      bool   // handshake version 0: the messages have only a size, and no header
	user      string // that the first message named
}

// loggedIn reports whether the client may send requests other than those of a login.
func (c *conn) loggedIn() bool { return c.user != "" || !c.broker.transport.NeedsAuth() }

// beforeLogin reports whether a client may use an API before it has logged in.
func beforeLogin(key kmsg.Key) bool {
	return key == kmsg.ApiVersions || key == kmsg.SASLHandshake || key == kmsg.SASLAuthenticate
}

// saslHandshake starts a login with the mechanism that the client chooses. PLAIN sends the password itself, so it is
// offered only over TLS or from loopback. A refusal closes the connection after the response.
func (c *conn) saslHandshake(_ context.Context, q *kmsg.SASLHandshakeRequest, r *kmsg.SASLHandshakeResponse) error {
	r.SupportedMechanisms = []string{scram.Mechanism, scram.Mechanism512}
	if _, encrypted := c.nc.(*tls.Conn); encrypted || addrOf(c.nc).IsLoopback() {
		r.SupportedMechanisms = append(r.SupportedMechanisms, plain)
	}
	var err error
	switch {
	case c.sasl.mechanism != "":
		err = refuse(kerr.IllegalSaslState, "a connection logs in only once")
	case !slices.Contains(r.SupportedMechanisms, q.Mechanism):
		err = refuse(kerr.UnsupportedSaslMechanism, "the SASL mechanism %.40q is not available: use %s, %s, or %s over TLS", q.Mechanism, scram.Mechanism, scram.Mechanism512, plain)
	case q.Version == 0 && c.loggedIn(): // later versions get the reason as text in the next response
		err = refuse(kerr.IllegalSaslState, "%v", c.needlessSASL())
	default:
		c.sasl = login{mechanism: q.Mechanism, bare: q.Version == 0}
		return nil
	}
	r.ErrorCode = errorCode(err)
	return errors.Join(errLast, err)
}

// saslAuthenticate serves one step of a SASL login. A refusal, such as a wrong password, is sent to the client before
// the connection closes. Any other error closes the connection without a response, so that the client tries again
// instead of giving up.
func (c *conn) saslAuthenticate(ctx context.Context, q *kmsg.SASLAuthenticateRequest, r *kmsg.SASLAuthenticateResponse) error {
	reply, err := c.authenticate(ctx, string(q.SASLAuthBytes))
	r.SASLAuthBytes = []byte(reply)
	if _, final := errors.AsType[*refusal](err); final {
		r.ErrorCode, r.ErrorMessage = errorCode(err), errorMessage(err)
		return errors.Join(errLast, err)
	}
	return err
}

// authenticateBare reads and answers a message that follows version 0 of the handshake. That version has no way to
// report a failure but to close the connection.
func (c *conn) authenticateBare() error {
	var size uint32
	if err := binary.Read(c.in, binary.BigEndian, &size); err != nil {
		return err
	}
	if size > maxBeforeLogin {
		return fmt.Errorf("a SASL message has %d bytes, and may have %d", size, maxBeforeLogin)
	}
	message := make([]byte, size)
	if _, err := io.ReadFull(c.in, message); err != nil {
		return err
	}
	reply, err := c.authenticate(c.ctx, string(message))
	if err != nil {
		return err
	}
	_, err = c.nc.Write(append(binary.BigEndian.AppendUint32(nil, uint32(len(reply))), reply...))
	return err
}

// authenticate performs one step of the login. Clients take a refusal as final. Any other error, such as a broker that
// stops or throttles, only closes the connection, so that they try again.
func (c *conn) authenticate(ctx context.Context, message string) (string, error) {
	switch {
	case c.sasl.mechanism == "" || c.user != "" && !c.certified:
		return "", refuse(kerr.IllegalSaslState, "a SASL message must follow a handshake, and a connection logs in only once")
	case c.loggedIn():
		// The connection needs no login, so the client is told why its SASL settings are needless.
		return "", refuse(kerr.SaslAuthenticationFailed, "%v", c.needlessSASL())
	}
	step := c.forwardSCRAM
	if c.sasl.mechanism == plain {
		step = c.checkPlain
	}
	reply, err := step(ctx, message)
	switch {
	case isWrongLogin(err):
		return "", refuse(kerr.SaslAuthenticationFailed, "%s", protocol.AsError(err).Detail)
	case err != nil:
		return "", err
	case reply.Done:
		c.user, c.sasl.bare = reply.User, false
		c.endLoginLimits()
	default:
		// SCRAM takes another step, for which the client must now compute its proof.
		c.challenged.Store(true)
	}
	return reply.Data, nil
}

// forwardSCRAM passes a SCRAM message to the broker unchanged, so the gateway learns no password. The first message
// only names the user. The second has the proof, and so counts as a guess of the password.
func (c *conn) forwardSCRAM(ctx context.Context, message string) (reply access.AuthReply, err error) {
	forward := func() error {
		return c.broker.ask(ctx, protocol.OpAuth, 0, "", &access.Auth{Mechanism: c.sasl.mechanism, Data: message}, &reply)
	}
	if c.challenged.Load() {
		err = c.tryPassword(ctx, forward)
		return reply, err
	}
	_, user, _ := strings.Cut(message, ",n=")
	user, _, _ = strings.Cut(user, ",")
	c.noteLoginName(user)
	err = c.tryAtOnce(ctx, forward)
	return reply, err
}

// checkPlain logs in with a SASL PLAIN message (RFC 4616). If the password has the form of a token, it is used as one,
// whatever the user name. The gateway keeps the credentials, to connect to the leaders of partitions.
func (c *conn) checkPlain(ctx context.Context, message string) (reply access.AuthReply, err error) {
	parts := strings.SplitN(message, "\x00", 3)
	// The message has three parts: an optional user to act as, the user name, and the password.
	if len(parts) != 3 || parts[1] == "" || parts[2] == "" || parts[0] != "" && parts[0] != parts[1] {
		return reply, refuse(kerr.SaslAuthenticationFailed, "PLAIN needs a user name and a password, and no other user to act as")
	}
	as := upstream.Credentials{User: parts[1], Password: parts[2], Keys: new(scram.Cache)}
	c.noteLoginName(as.User)
	try := c.tryPassword
	if access.CheckToken(as.Password) == nil {
		as = upstream.Credentials{Token: as.Password}
		c.sasl.user = "token " + access.TokenID(as.Token)
		try = c.tryAtOnce
	}
	ask := func(op protocol.Opcode, args []byte) ([]byte, error) {
		payload, err := c.broker.Ask(ctx, op, 0, "", encoded(args))
		if err == nil {
			err = reply.Decode(payload)
		}
		return payload, err
	}
	err = try(ctx, func() error { return c.broker.transport.LoginThrough(ask, as) })
	// The broker's last SCRAM message was for the gateway. PLAIN has no reply.
	reply.Data = ""
	if err == nil {
		c.broker.route(as)
	}
	return reply, err
}

// encoded is the payload of a request.
type encoded []byte

func (m encoded) AppendTo(dst []byte) []byte { return append(dst, m...) }

// noteLoginName keeps the user name that a login claims, for the log and for the limit on failed logins. The name is
// not verified yet, so it is cut to a fixed length, and copied so that it does not keep the whole message in memory.
func (c *conn) noteLoginName(user string) {
	c.sasl.user = strings.Clone(user[:min(len(user), maxLoginName)])
}

// isWrongLogin reports whether the broker has refused a login for good.
func isWrongLogin(err error) bool {
	return errors.Is(err, protocol.Unauthenticated) || errors.Is(err, protocol.BadRequest) || errors.Is(err, protocol.Denied)
}

// tryPassword runs a step that checks a password, under the limit on failed logins of the client's host. The broker may
// see all clients at the gateway's address, so only the gateway can keep one host's failures from delaying the logins
// of others.
func (c *conn) tryPassword(ctx context.Context, step func() error) (err error) {
	_, unchecked := c.server.limiter.Check(ctx, guard.LoginAttempt{Addr: c.origin.host, User: c.sasl.user}, func() (failed bool) {
		err = step()
		return isWrongLogin(err) || errors.Is(err, protocol.NoQuorum) || errors.Is(err, protocol.Throttled)
	})
	return cmp.Or(unchecked, err)
}

// tryAtOnce runs a login step that cannot be used to guess a password, such as a token or SCRAM's first message, so it
// does not wait for the limit on failed logins. A refusal still counts as a failure of the client's host.
func (c *conn) tryAtOnce(ctx context.Context, step func() error) error {
	err := step()
	if isWrongLogin(err) {
		c.server.limiter.Fail(ctx, guard.LoginAttempt{Addr: c.origin.host})
	}
	return err
}
