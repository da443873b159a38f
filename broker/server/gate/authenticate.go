package gate

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"net/netip"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/internal/message/accesswire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// errBadCredentials is the error for every wrong credential. It does not reveal which part was wrong.
var errBadCredentials = &protocol.Error{Code: protocol.Unauthenticated, Detail: "invalid user, password or token"}

// exchange is a SCRAM exchange in progress.
type exchange struct {
	*scram.Exchange
	mechanism string
	identity  *Identity // nil if the user does not exist, or has no keys for the mechanism
}

// failedLogin records a wrong password. The throttle forgives it if the same user logs in on the same connection right
// afterwards, as a client does that tries both forms of a password file with a byte order mark.
type failedLogin struct {
	user string
	at   int64 // ns
}

// Authenticate performs one step. With Done in the reply, the connection is authenticated. After too many failures a
// password is refused unchecked. A valid token is never throttled, because tokens cannot be guessed.
//
// Errors: Unauthenticated; BadRequest; Quota; Throttled, and how long to wait.
func (g *Gate) Authenticate(args []byte) (reply access.AuthReply, wait time.Duration, err error) {
	begun := g.exchange
	g.exchange = nil
	var m access.Auth
	switch err := m.Decode(args); {
	case err != nil:
		return g.refuseNameless("AUTH", err)
	case m.Mechanism == access.MechanismToken:
		return g.token(m.Data)
	case m.Mechanism == accesswire.MechanismCertificate:
		return g.certify(m.Data)
	case m.Mechanism != scram.Mechanism && m.Mechanism != scram.Mechanism512:
		return reply, 0, &protocol.Error{Code: protocol.Unsupported, Detail: "mechanism " + sanitize(m.Mechanism), Hint: "supported mechanisms: " + scram.Mechanism + ", " + scram.Mechanism512 + " and " + access.MechanismToken}
	case begun == nil || begun.mechanism != m.Mechanism:
		return g.challenge(m.Mechanism, m.Data)
	}
	return g.verify(begun, m.Data)
}

// counted returns the address for the throttle. ok is false for a connection of the HTTP API, which has its own.
func (g *Gate) counted() (from netip.Addr, ok bool) {
	from, _ = g.site.From()
	site, local := g.site.(interface{ InProcess() bool })
	return from, !local || !site.InProcess()
}

// throttled audits a refusal of the throttle and returns it.
func (g *Gate) throttled(wait time.Duration, err error) (access.AuthReply, time.Duration, error) {
	g.Audit(guard.AuditThrottled, "AUTH", "", "too many failed attempts")
	return access.AuthReply{}, wait, err
}

// refuseNameless answers a failed attempt that names no user. It counts for its address.
func (g *Gate) refuseNameless(how string, cause error) (access.AuthReply, time.Duration, error) {
	if from, ok := g.counted(); ok {
		if wait, err := g.guard.Attempt(from); err != nil {
			return g.throttled(wait, err)
		}
		g.guard.Failed(from)
	}
	return access.AuthReply{}, 0, g.auditFailure(how, "", cause)
}

// auditFailure reports a failed attempt to the audit log, and returns err.
func (g *Gate) auditFailure(how, user string, err error) error {
	_, peer := g.site.From()
	var wire *protocol.Error
	why := err.Error()
	if errors.As(err, &wire) {
		why = wire.Detail
	}
	g.guard.Audit(guard.Event{Kind: guard.AuditAuthFailed, User: sanitize(user), Peer: peer, What: how, Why: why})
	return err
}

// attemptPassword asks the throttle whether the connection may try a user's password.
func (g *Gate) attemptPassword(user string) (wait time.Duration, err error) {
	if from, ok := g.counted(); ok {
		return g.guard.AttemptPassword(from, user)
	}
	return 0, nil
}

// challenge answers SCRAM's client-first message.
func (g *Gate) challenge(mechanism, data string) (reply access.AuthReply, wait time.Duration, err error) {
	var nonce [scram.NonceSize]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return reply, 0, err
	}
	table := g.guard.Table()
	x := &exchange{mechanism: mechanism}
	x.Exchange, reply.Data, err = scram.BeginWithKeys(data, base64.StdEncoding.EncodeToString(nonce[:]), func(user string) scram.Keys {
		keys, known := table.Keys(user, mechanism)
		if known {
			x.identity = passwordIdentity(table.User(user), mechanism)
		}
		return keys
	})
	if err != nil {
		return g.refuseNameless(mechanism, err)
	}
	if wait, err := g.attemptPassword(x.User); err != nil {
		return g.throttled(wait, err)
	}
	g.exchange = x
	return reply, 0, nil
}

// verify answers SCRAM's client-final message.
func (g *Gate) verify(x *exchange, data string) (reply access.AuthReply, wait time.Duration, err error) {
	if wait, err := g.attemptPassword(x.User); err != nil { // many exchanges may have begun before the first one failed
		return g.throttled(wait, err)
	}
	last, ok, err := x.Finish(data)
	g.hashes.Add(uint64(x.Hashes()))
	if err == nil && (!ok || x.identity == nil) {
		g.lastFailure, err = failedLogin{x.User, g.site.Clock()}, errBadCredentials
	}
	from, counted := g.counted()
	if err != nil {
		if counted {
			g.guard.WrongPassword(from, x.User)
		}
		return reply, 0, g.refusePassword(x, err)
	}
	if err := g.admit(x.identity, g.guard.Table(), x.mechanism); err != nil {
		return reply, 0, err
	}
	if counted {
		secondForm := g.lastFailure.user == x.User && time.Duration(g.site.Clock()-g.lastFailure.at) < auth.FailureInterval
		g.guard.RightPassword(from, x.User, secondForm)
	}
	return access.AuthReply{Done: true, Data: last, User: x.User, Roles: g.view.User.Roles}, 0, nil
}

// token authenticates the connection with a token.
func (g *Gate) token(token string) (reply access.AuthReply, wait time.Duration, err error) {
	table := g.guard.Table()
	user, id := table.Token(token, g.site.Clock())
	if user == nil {
		return g.refuseNameless(access.MechanismToken, errBadCredentials)
	}
	if err := g.admit(&Identity{User: user.Name, token: id}, table, access.MechanismToken); err != nil {
		return reply, 0, err
	}
	return access.AuthReply{Done: true, User: user.Name, Roles: user.Roles}, 0, nil
}
