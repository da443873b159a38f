package gate

import (
	"crypto/rand"
	"encoding/base64"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/guard"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// errBadCredentials is the error for every wrong credential. It does not reveal which part was wrong.
var errBadCredentials = &protocol.Error{Code: protocol.Unauthenticated, Detail: "invalid user, password or token"}

// exchange is a SCRAM exchange in progress.
type exchange struct {
	*scram.Exchange
	identity *Identity // nil if the user does not exist
}

// failedLogin records a wrong password. The throttle forgives it if the same user logs in on the same connection right
// afterwards, as a client does that tries both forms of a password file with a byte order mark.
type failedLogin struct {
	user string
	at   int64 // ns
}

// Authenticate performs one step. A failure is reported to the throttle, which refuses further attempts from that
// address without hashing. With Done in the reply, the connection is authenticated.
//
// Errors: Unauthenticated; BadRequest; Quota; Throttled, and how long to wait.
func (g *Gate) Authenticate(args []byte) (reply access.AuthReply, wait time.Duration, err error) {
	from, _ := g.site.From()
	if wait, err := g.guard.Attempt(from); err != nil && !g.inProcess() {
		g.exchange = nil
		g.Audit(guard.AuditThrottled, "AUTH", "", "too many failed attempts")
		return reply, wait, err
	}
	var m access.Auth
	if err := m.Decode(args); err != nil {
		return reply, 0, g.recordFailure("AUTH", "", err)
	}
	switch m.Mechanism {
	case scram.Mechanism:
		reply, err = g.scram(m.Data)
	case access.MechanismToken:
		reply, err = g.token(m.Data)
	default:
		err = &protocol.Error{Code: protocol.Unsupported, Detail: "mechanism " + sanitize(m.Mechanism), Hint: "supported mechanisms: " + scram.Mechanism + " and " + access.MechanismToken}
	}
	return reply, 0, err
}

// inProcess reports whether the connection is made by the HTTP API, which has its own throttle.
func (g *Gate) inProcess() bool {
	site, ok := g.site.(interface{ InProcess() bool })
	return ok && site.InProcess()
}

// recordFailure reports a failed attempt to the throttle and the audit log, and returns err.
func (g *Gate) recordFailure(how, user string, err error) error {
	g.exchange = nil
	from, peer := g.site.From()
	if !g.inProcess() {
		g.guard.Failed(from)
	}
	var wire *protocol.Error
	why := err.Error()
	if errors.As(err, &wire) {
		why = wire.Detail
	}
	g.guard.Audit(guard.Event{Kind: guard.AuditAuthFailed, User: sanitize(user), Peer: peer, What: how, Why: why})
	return err
}

// scram handles a SCRAM message: client-first if no exchange is in progress, otherwise client-final.
func (g *Gate) scram(data string) (reply access.AuthReply, err error) {
	if g.exchange == nil {
		return g.challenge(data)
	}
	x := g.exchange
	g.exchange = nil
	last, ok, err := x.Finish(data)
	g.hashes.Add(uint64(x.Hashes()))
	if err != nil {
		return reply, g.recordFailure(scram.Mechanism, x.User, err)
	}
	if !ok || x.identity == nil {
		if x.identity != nil {
			g.lastFailure = failedLogin{x.User, g.site.Clock()}
		}
		return reply, g.recordFailure(scram.Mechanism, x.User, errBadCredentials)
	}
	if err := g.admit(x.identity, g.guard.Table(), scram.Mechanism); err != nil {
		return reply, err
	}
	if g.lastFailure.user == x.User && time.Duration(g.site.Clock()-g.lastFailure.at) < auth.FailureInterval {
		from, _ := g.site.From()
		g.guard.Forgive(from)
		g.lastFailure = failedLogin{}
	}
	return access.AuthReply{Done: true, Data: last, User: x.User, Roles: g.view.User.Roles}, nil
}

// challenge answers SCRAM's client-first message.
func (g *Gate) challenge(data string) (reply access.AuthReply, err error) {
	var nonce [scram.NonceSize]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return reply, err
	}
	table := g.guard.Table()
	x := &exchange{}
	x.Exchange, reply.Data, err = scram.Begin(data, base64.StdEncoding.EncodeToString(nonce[:]), func(user string) scram.Verifier {
		v, known := table.Verifier(user)
		if known {
			x.identity = &Identity{User: user, verifier: table.User(user).Verifier}
		}
		return v
	})
	if err != nil {
		return reply, g.recordFailure(scram.Mechanism, "", err)
	}
	g.exchange = x
	return reply, nil
}

// token authenticates the connection with a token.
func (g *Gate) token(token string) (reply access.AuthReply, err error) {
	table := g.guard.Table()
	user, id := table.Token(token, g.site.Clock())
	if user == nil {
		return reply, g.recordFailure(access.MechanismToken, "", errBadCredentials)
	}
	if err := g.admit(&Identity{User: user.Name, token: id}, table, access.MechanismToken); err != nil {
		return reply, err
	}
	return access.AuthReply{Done: true, User: user.Name, Roles: user.Roles}, nil
}
