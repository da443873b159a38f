// Package gate authenticates one connection and authorizes its requests. It sees requests as opcodes and arguments,
// and the broker through Site.
//
//	AUTH ──▶ Authenticate ──▶ identity ─┐
//	request ──▶ Review ──▶ Authorize ◀──┴── Table, by an atomic load
package gate

import (
	"crypto/sha256"
	"fmt"
	"net/netip"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/auth/permission"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
)

// The access table (auth.Table) holds all users and their rules, and is replaced as a whole at each change. A view is
// one user's rights in a table.

// Site is what a gate needs from the connection and its broker.
type Site interface {
	TopicOf(handle uint32) (string, error)      // the topic of an open handle
	Exists(topic string) bool                   // whether the topic exists
	Subscribed(topic, subscription string) bool // whether the topic has this subscription
	From() (netip.Addr, string)                 // the connection's origin, for the throttle and for logs
	Clock() int64                               // ns since 1970
}

// Gate holds the authentication and authorization state of one connection.
//
// Ownership: the connection's reader, unless a method says otherwise.
type Gate struct {
	// immutable
	guard  *guard.Guard
	site   Site
	hashes *atomic.Uint64

	// immutable once there is an identity
	host             netip.Addr
	certificateFirst bool // a certificate that names a user takes precedence over this client's password or token
	certificateWaits bool // see CertificateMayYield

	identity atomic.Pointer[Identity] // published by the reader; nil before authentication
	exchange *exchange                // the SCRAM exchange in progress; nil = none
	table    *auth.Table              // the table from which view was built
	view     *auth.View
	usage    *guard.Usage
	proxied  *proxiedCertificate // nil unless a gateway has sent one
}

// New returns the gate of an unauthenticated connection. hashes counts the hash computations of authentication.
func New(g *guard.Guard, site Site, hashes *atomic.Uint64) *Gate {
	return &Gate{guard: g, site: site, hashes: hashes}
}

// SetHost gives the client's address for the rules that have a host. It is called before authentication. Without it, or
// if host is invalid, the address is unknown.
func (g *Gate) SetHost(host netip.Addr) { g.host = host }

// Host returns the address of SetHost. It is safe for concurrent use after authentication.
func (g *Gate) Host() netip.Addr { return g.host }

// Identity is a connection's user and the credential that it used. It is immutable.
type Identity struct {
	// User is the user's name.
	User string

	verifier  *scram.Verifier // set after a login with SCRAM-SHA-256
	token     string          // the token's id, after a login with a token
	gateway   string          // the user who owns that token, if a gateway has verified the client's certificate
	sha512Key string          // the stored key, after a login with SCRAM-SHA-512

	aliases certs.Aliases       // after a login with a certificate
	proxied *proxiedCertificate // of a gateway's client, whichever way it has logged in
}

// LocalAdmin returns the identity of a client of the node's admin socket, which has an admin's rights and no record
// among the users. name is for the audit log.
func LocalAdmin(name string) *Identity {
	return &Identity{User: name, aliases: certs.Aliases{LocalAdmin: true}}
}

// IsLocalAdmin reports whether the identity is one of LocalAdmin.
func (i *Identity) IsLocalAdmin() bool { return i.aliases.LocalAdmin }

// View returns the connection's rights in the table t, or nil if its login is no longer valid there. That is so if the
// user is gone, its certificate is revoked, its password has changed or its token was removed. A client that a gateway
// has logged in by certificate also depends on the gateway's token and rights.
func (i *Identity) View(t *auth.Table) *auth.View {
	v := i.aliases.Table(t, i.User).View(i.User)
	switch {
	case v == nil, i.proxied.revoked(t) != nil:
		return nil
	case i.gateway != "" && i.aliases.SkippedDenial(t, i.User) != nil:
		return nil
	case i.verifier != nil && !samePassword(v.User.Verifier, i.verifier):
		return nil
	case i.sha512Key != "" && i.sha512Key != v.User.Keys(scram.Mechanism512).StoredKey:
		return nil
	case i.gateway != "":
		gateway := Identity{User: i.gateway, token: i.token}
		return gateway.View(t).Certified(v)
	case i.token != "":
		for k := range v.User.Tokens {
			if v.User.Tokens[k].ID == i.token {
				return v
			}
		}
		return nil
	}
	return v
}

// Fingerprint names the identity's password or token without revealing it. It is empty for a certificate.
func (i *Identity) Fingerprint() string {
	switch {
	case i.verifier != nil:
		return fmt.Sprintf("password %x", sha256.Sum256(i.verifier.StoredKey[:]))
	case i.sha512Key != "":
		return fmt.Sprintf("sha512 %x", sha256.Sum256([]byte(i.sha512Key)))
	case i.token != "" && i.gateway == "":
		return "token " + i.token
	}
	return ""
}

// IdentityOf returns the identity with a Fingerprint, or nil if the user no longer has that password or token. It proves
// nothing: the caller must know that the user has authenticated with it.
func IdentityOf(t *auth.Table, user, fingerprint string) *Identity {
	i := &Identity{User: user}
	if id, ok := strings.CutPrefix(fingerprint, "token "); ok {
		i.token = id
	} else if strings.HasPrefix(fingerprint, "sha512 ") {
		i.sha512Key = t.User(user).Keys(scram.Mechanism512).StoredKey
	} else if u := t.User(user); u != nil {
		i.verifier = u.Verifier
	}
	if fingerprint == "" || i.Fingerprint() != fingerprint || i.View(t) == nil {
		return nil
	}
	return i
}

// samePassword compares by value, because a member of a cluster decodes every new table from bytes. The keys depend on
// the salt, so setting the same password again counts as a change.
func samePassword(now, shown *scram.Verifier) bool {
	return now != nil && now.StoredKey == shown.StoredKey && now.ServerKey == shown.ServerKey
}

// Expired reports whether the credential is a token that has expired at now, in ns since 1970. It is safe for
// concurrent use.
func (i *Identity) Expired(t *auth.Table, now int64) bool {
	return i.token != "" && t.Expired(i.token, now)
}

// Identity returns the connection's identity, or nil before authentication. It is safe for concurrent use.
func (g *Gate) Identity() *Identity { return g.identity.Load() }

// User returns the user's name, or "" before authentication. It is safe for concurrent use.
func (g *Gate) User() string {
	if i := g.identity.Load(); i != nil {
		return i.User
	}
	return ""
}

// View returns the user's rights, or nil before authentication.
func (g *Gate) View() *auth.View { return g.view }

// Table is the table that the view was built from. A new pointer means a new view.
func (g *Gate) Table() *auth.Table { return g.table }

// Resume gives the connection an identity that another connection has proved. No login is audited.
//
// Errors: Unauthenticated if the identity is no longer valid; Quota.
func (g *Gate) Resume(i *Identity) error {
	t := g.guard.Table()
	if i.Expired(t, g.site.Clock()) {
		return Expired(i.User)
	}
	return g.enter(i, t)
}

// Assume gives the connection the rights of a user whom another node of the cluster has authenticated. That node
// audits the login and applies the user's connection quota. user is a name, or a result of Principal.
//
// Errors: Unauthenticated if there is no such user.
func (g *Gate) Assume(user string) error {
	user, aliases, err := certs.Split(user)
	if err != nil {
		return err
	}
	i, t := &Identity{User: user, aliases: aliases}, g.guard.Table()
	v := i.View(t).From(g.host)
	if v == nil {
		return Gone(user)
	}
	g.table, g.view = t, v
	g.identity.Store(i)
	return nil
}

// admit completes a login: it gives the connection the identity i and its rights in t, and audits that. how names the
// method for the audit log. A certificate that a gateway has passed on becomes part of the identity, so that revoking
// it ends the connection.
func (g *Gate) admit(i *Identity, t *auth.Table, how string) error {
	i.proxied = g.proxied
	err := g.enter(i, t)
	if err == nil {
		g.auditProxied(nil)
		g.Audit(guard.AuditAuth, how, "", "")
	}
	return err
}

// enter gives the connection the identity i, with that user's rights in t, and counts it against the user's quota of
// connections. It fails if the identity is not valid in t, or the quota is used up.
func (g *Gate) enter(i *Identity, t *auth.Table) error {
	v := i.View(t).From(g.host)
	if v == nil {
		return Gone(i.User)
	}
	usage, err := g.guard.Enter(v.User)
	if err != nil {
		return err
	}
	g.usage, g.table, g.view = usage, t, v
	g.identity.Store(i)
	return nil
}

// Close releases the connection's share of the user's quotas.
func (g *Gate) Close() {
	if g.usage != nil {
		g.guard.Leave(g.usage)
		g.usage = nil
	}
}

// Gone is the error for a connection whose user was removed or whose credential has changed.
func Gone(user string) *protocol.Error {
	return &protocol.Error{Code: protocol.Unauthenticated, Detail: "user " + user + " was removed, or its password or token has changed"}
}

// Expired is the error for a connection whose token has expired.
func Expired(user string) *protocol.Error {
	return &protocol.Error{Code: protocol.Unauthenticated, Detail: "the token of user " + user + " has expired"}
}

// Review switches to the newest table, with one atomic load if nothing changed. changed reports a new view, under
// which running operations may no longer be allowed.
//
// Errors: Unauthenticated if the user is gone; the connection must be closed.
func (g *Gate) Review() (changed bool, err error) {
	t := g.guard.Table()
	// table is nil until the connection has logged in.
	if t == g.table || g.table == nil {
		return false, nil
	}
	i := g.identity.Load()
	v := i.View(t).From(g.host)
	if v == nil {
		g.view = nil
		return true, Gone(i.User)
	}
	g.table, g.view = t, v
	return true, nil
}

// Spend charges a run to the user's quotas.
//
// Errors: Throttled, with the pause in its text.
func (g *Gate) Spend(bytes, messages uint64) error {
	if g.usage == nil { // Assume has not counted the connection, and its limit is for the client's own node to apply
		unlimited := *g.view.User
		unlimited.Quotas.Connections = 0
		usage, err := g.guard.Enter(&unlimited)
		if err != nil {
			return err
		}
		g.usage = usage
	}
	_, err := g.usage.Publish(g.view.User, g.site.Clock(), bytes, messages)
	return err
}

// Denied audits and returns the error for an operation that the user may not perform.
func (g *Gate) Denied(what string, right protocol.Right, on access.Resource, name string) error {
	return g.DeniedIn(g.view, what, right, on, name)
}

// DeniedIn is Denied under a given view of the user. It is safe for concurrent use.
func (g *Gate) DeniedIn(v *auth.View, what string, right protocol.Right, on access.Resource, name string) *protocol.Error {
	e := Refusal(g.User(), what, right, on, name)
	e.Hint = g.need(right, on, name).Hint(v)
	if i := g.Identity(); i != nil && i.gateway != "" && right == protocol.RightAdmin { // see View.Certified
		named := access.Rule{Name: i.gateway, Resource: access.ResourceCertificate, Pattern: i.User, Rights: access.RightsOf(protocol.RightWrite)}
		e.Hint += "; with a certificate it also needs: " + access.RuleCommand("add", &named)
	}
	g.Audit(guard.AuditDenied, what, onText(on, name), permission.AuditReason(e))
	return e
}

// deniedAnyUse audits and returns the error for an operation, such as opening a topic, for which any of the rights
// read, write and describe would do. It is Denied with a text that names all three.
func (g *Gate) deniedAnyUse(what, topic string) error {
	need := g.need(protocol.RightRead, access.ResourceTopic, topic)
	need.OneOfSeveral = true
	e := Refusal(need.User, what, need.Right, need.On, topic)
	e.Detail = strings.Replace(e.Detail, "the right read", "one of the rights read, write and describe", 1)
	e.Hint = need.Hint(g.view)
	g.Audit(guard.AuditDenied, what, onText(need.On, topic), permission.AuditReason(e))
	return e
}

func (g *Gate) need(right protocol.Right, on access.Resource, name string) permission.Need {
	return permission.Need{User: g.User(), Host: g.host, Right: right, On: on, Name: name}
}

// Refusal returns an error that names the denied operation and the right that it needs.
func Refusal(user, what string, right protocol.Right, on access.Resource, name string) *protocol.Error {
	return &protocol.Error{Code: protocol.Denied, Detail: fmt.Sprintf("%s needs the right %s on %s, which user %s does not have", what, right, onText(on, name), user),
		Hint: permission.Need{User: user, Right: right, On: on, Name: name}.Hint(nil)}
}

// Audit writes an event of this connection to the audit log.
func (g *Gate) Audit(kind guard.AuditKind, what, on, why string) {
	_, peer := g.site.From()
	g.guard.Audit(guard.Event{Kind: kind, User: g.User(), Peer: peer, What: what, On: on, Why: why})
}

// onText names a resource in an error or an audit record. An empty name means that the right on any resource of the
// kind would have been enough.
func onText(on access.Resource, name string) string {
	switch {
	case on == access.ResourceCluster:
		return "the cluster"
	case name == "":
		return "any " + on.String()
	}
	return on.String() + " " + fmt.Sprintf("%q", sanitize(name))
}

func sanitize(s string) string { return permission.SanitizeHint(s) }
