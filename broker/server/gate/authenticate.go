package gate

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// errBadCredentials is the error for every wrong credential. It does not reveal which part was wrong.
var errBadCredentials = &protocol.Error{Code: protocol.Unauthenticated, Detail: "invalid user, password or token"}

// errPasswordReplaced is retriable, because the same password may have been set again, with a new salt.
var errPasswordReplaced = &protocol.Error{Code: protocol.Throttled, Detail: "the password was set during this login", Hint: "try again"}

// exchange is a SCRAM exchange in progress.
type exchange struct {
	*scram.Exchange
	mechanism string
	salt      string    // of the challenge
	identity  *Identity // nil if the user does not exist, or has no keys for the mechanism
	switched  bool      // the client has started again with the mechanism that a challenge named
}

// Authenticate performs one step. With Done in the reply, the connection is authenticated. After failures from the
// same address, it may wait a few seconds before it checks a password. A valid token never waits.
//
// Errors: Unauthenticated; BadRequest; Quota; Throttled, and how long to wait.
func (g *Gate) Authenticate(args []byte) (reply access.AuthReply, wait time.Duration, err error) {
	// SCRAM takes two steps, and exchange is the state after the first. It is used at most once.
	begun := g.exchange
	g.exchange = nil
	var m access.Auth
	switch err := m.Decode(args); {
	case err != nil:
		return g.refuseNameless("AUTH", err)
	case m.Mechanism == access.MechanismToken:
		return g.token(m.Data)
	case m.Mechanism == access.MechanismCertificate:
		return g.certify(m.Data)
	case m.Mechanism == certs.Mechanism:
		return g.acceptProxied(m.Data)
	case m.Mechanism != scram.Mechanism && m.Mechanism != scram.Mechanism512:
		return reply, 0, &protocol.Error{Code: protocol.Unsupported, Detail: "mechanism " + sanitize(m.Mechanism), Hint: "supported mechanisms: " + scram.Mechanism + ", " + scram.Mechanism512 + " and " + access.MechanismToken}
	case begun == nil || begun.mechanism != m.Mechanism:
		return g.challenge(m.Mechanism, m.Data, begun != nil)
	}
	return g.verify(begun, m.Data)
}

// refuseNameless audits and slows down a failed login that names no user, such as one with a wrong token, and returns
// its error.
func (g *Gate) refuseNameless(how string, cause error) (access.AuthReply, time.Duration, error) {
	err := g.auditFailure(how, "", cause)
	g.delayFailure()
	return access.AuthReply{}, 0, err
}

// auditFailure writes a failed login to the audit log, and returns err. how names the method, and user is the name that
// the client gave, if any.
func (g *Gate) auditFailure(how, user string, err error) error {
	_, peer := g.site.From()
	why := err.Error()
	if wire, ok := errors.AsType[*protocol.Error](err); ok {
		why = wire.Detail
	}
	g.guard.Audit(guard.Event{Kind: guard.AuditAuthFailed, User: sanitize(user), Peer: peer, What: how, Why: why})
	return err
}

// challenge answers SCRAM's client-first message. An unknown user gets a challenge from made-up keys, so that the
// answer does not reveal who exists. switched says that the client has restarted with another mechanism.
func (g *Gate) challenge(mechanism, data string, switched bool) (reply access.AuthReply, wait time.Duration, err error) {
	var nonce [scram.NonceSize]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return reply, 0, err
	}
	table := g.guard.Table()
	x := &exchange{mechanism: mechanism, switched: switched}
	x.Exchange, reply.Data, err = scram.BeginWithKeys(data, base64.StdEncoding.EncodeToString(nonce[:]), func(user string) scram.Keys {
		keys, known := table.Keys(user, mechanism)
		x.salt = keys.Salt
		if known {
			x.identity = passwordIdentity(table.User(user), mechanism)
		}
		return keys
	})
	if err != nil {
		return g.refuseNameless(mechanism, err)
	}
	if g.certificateWaits && !hasAdminRole(table.User(x.User)) {
		return g.resumeCertificate()
	}
	if mechanism == scram.Mechanism && table.NeedsSHA512(x.User) {
		reply.User = scram.Mechanism512 // released clients ignore this field until the login is done, but refuse a new one
	}
	g.exchange = x
	return reply, 0, nil
}

// verify answers SCRAM's client-final message, and logs the user in if the proof is right. The check may have to wait,
// because logins are slowed down after failures.
func (g *Gate) verify(x *exchange, data string) (reply access.AuthReply, wait time.Duration, err error) {
	var last string
	// unchecked is the refusal of a login that did not get its turn, so that the proof was not checked.
	unchecked := g.inTurn(x.User, func() (failed bool) {
		last, err = g.checkProof(x, data)
		return err != nil
	})
	if unchecked != nil {
		return reply, guard.ReplyDelay, unchecked
	}
	if err != nil {
		return reply, 0, err
	}
	// The password may have been changed since the first step, whose keys the proof was checked against.
	table := g.guard.Table()
	if salt := table.User(x.User).Keys(x.mechanism).Salt; salt != "" && salt != x.salt {
		return reply, 0, errPasswordReplaced
	}
	if err := g.admit(x.identity, table, x.mechanism); err != nil {
		return reply, 0, err
	}
	return access.AuthReply{Done: true, Data: last, User: x.User, Roles: g.view.User.Roles}, 0, nil
}

// checkProof verifies the client's proof of its password, and returns SCRAM's server-final message. An unknown user has
// been given made-up keys, and fails here like a wrong password. A failure is audited.
func (g *Gate) checkProof(x *exchange, data string) (string, error) {
	last, ok, err := x.Finish(data)
	g.hashes.Add(uint64(x.Hashes()))
	if err == nil && (!ok || x.identity == nil) {
		err = errBadCredentials
	}
	if err != nil {
		return "", g.refusePassword(x, err)
	}
	return last, nil
}

// token logs the connection in as the owner of a token. An unknown or expired token gets the same error as a wrong
// password, and the failure is audited and slowed down.
func (g *Gate) token(token string) (reply access.AuthReply, wait time.Duration, err error) {
	table := g.guard.Table()
	user, id := table.Token(token, g.site.Clock())
	if g.certificateWaits && !hasAdminRole(user) {
		return g.resumeCertificate()
	}
	if user == nil {
		return g.refuseNameless(access.MechanismToken, errBadCredentials)
	}
	if err := g.admit(&Identity{User: user.Name, token: id}, table, access.MechanismToken); err != nil {
		return reply, 0, err
	}
	return access.AuthReply{Done: true, User: user.Name, Roles: user.Roles}, 0, nil
}

// errBadSHA512 is errBadCredentials for a client that has chosen SCRAM-SHA-512. Each of its failures has the advice, which
// therefore reveals no user.
var errBadSHA512 = &protocol.Error{Code: protocol.Unauthenticated,
	Detail: "invalid user or password, or the password has no keys for SCRAM-SHA-512: " +
		"use SCRAM-SHA-256, or have an admin set the password again with millrace user passwd"}

// passwordIdentity returns the identity of a user who logs in with a SCRAM mechanism.
func passwordIdentity(u *auth.User, mechanism string) *Identity {
	if mechanism == scram.Mechanism512 {
		return &Identity{User: u.Name, sha512Key: u.Keys(mechanism).StoredKey}
	}
	return &Identity{User: u.Name, verifier: u.Verifier}
}

// refusePassword audits a failed password login, and returns the error for the client. If the user exists but has no
// keys for the mechanism, only the audit log says so, because the error must not reveal who exists. A client that chose
// SCRAM-SHA-512 itself gets advice to try the other mechanism.
func (g *Gate) refusePassword(x *exchange, err error) error {
	cause := err
	if u := g.guard.Table().User(x.User); u != nil && x.identity == nil && u.Info().Password {
		cause = &protocol.Error{Detail: "the password has no keys for " + x.mechanism + "; set it again with millrace user passwd"}
	}
	_ = g.auditFailure(x.mechanism, x.User, cause) // it returns the cause
	if err == errBadCredentials && x.mechanism == scram.Mechanism512 && !x.switched {
		return errBadSHA512
	}
	return err
}

// TokenID returns the ID of the token on which the login depends, or "". i is nil before authentication.
func (i *Identity) TokenID() string {
	if i == nil {
		return ""
	}
	return i.token
}
