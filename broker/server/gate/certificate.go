package gate

import (
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// certificateSite is a Site that can have a client certificate.
type certificateSite interface {
	Certificate() certs.Certificate // which this node has verified
	PrincipalMapping() *certs.Mapping
}

// ownCertificate returns the certificate that the connection itself has shown, if any, and the server's mapping to user
// names.
func (g *Gate) ownCertificate() (certs.Certificate, *certs.Mapping) {
	if site, ok := g.site.(certificateSite); ok {
		return site.Certificate(), site.PrincipalMapping()
	}
	return certs.Certificate{}, nil
}

// proxiedCertificate is the certificate of a gateway's client, which the gateway has verified and passed on. The gate
// checks it for revocation, as the listeners do for direct clients.
type proxiedCertificate struct {
	certs.Certificate
	mapping *certs.Mapping
}

// revoked returns the refusal of the certificate, or nil. r may be nil.
func (r *proxiedCertificate) revoked(t *auth.Table) *protocol.Error {
	if r == nil {
		return nil
	}
	return r.Revoked(t, r.mapping)
}

// ByClientCertificate authenticates the connection as the user that its certificate identifies, and returns false if
// there is none. Rules alone are not enough here: importing them would turn the certificates of gateways, and of clients
// with passwords, into logins.
//
// Errors: Quota.
func (g *Gate) ByClientCertificate() (bool, error) {
	certificate, mapping := g.ownCertificate()
	if certificate.IsZero() {
		return false, nil
	}
	g.certificateFirst = true
	t := g.guard.Table()
	user, aliases := certificate.Principal(t, mapping)
	if aliases.RulesOnly {
		return false, nil
	}
	how := "certificate"
	if rule := aliases.SkippedDenial(t, user); rule != nil { // a refusal would let a manager of ACLs lock out the admins
		how += ", as an admin despite the rule: " + rule.String()
	}
	return true, g.admit(&Identity{User: user, aliases: aliases}, t, how)
}

// ExplainCertificate says why the connection's certificate has not logged it in. It returns "" if there is no
// certificate, or it names a user.
func (g *Gate) ExplainCertificate() string {
	certificate, mapping := g.ownCertificate()
	if certificate.IsZero() {
		return ""
	}
	user, aliases := certificate.Principal(g.guard.Table(), mapping)
	if !aliases.RulesOnly {
		return ""
	}
	if mapping == nil && certificate.CommonName != "" && !certs.IsDNOrURI(certificate.CommonName) {
		user = certificate.CommonName // the first of the names that were tried
	}
	if user == "" {
		return fmt.Sprintf("no user name can be derived from the client certificate %.100q; see tls.principal_mapping", sanitize(certificate.Name()))
	}
	return fmt.Sprintf("the client certificate %.100q maps to the user %.100q, who does not exist", sanitize(certificate.Name()), sanitize(user))
}

// CertificateMayYield is called for a client that has a password or token besides its certificate. If it returns true,
// the certificate names a user without the admin role, and the login must wait for AUTH. An admin's credentials then
// take precedence, so that creating a user cannot lock an admin out. With any others, the certificate decides.
func (g *Gate) CertificateMayYield() bool {
	certificate, mapping := g.ownCertificate()
	if certificate.IsZero() {
		return false
	}
	t := g.guard.Table()
	user, aliases := certificate.Principal(t, mapping)
	g.certificateWaits = !aliases.RulesOnly && !hasAdminRole(t.User(user))
	return g.certificateWaits
}

func hasAdminRole(u *auth.User) bool { return u != nil && u.Roles&access.RoleAdmin != 0 }

// resumeCertificate answers AUTH by completing the login that CertificateMayYield has put off.
func (g *Gate) resumeCertificate() (reply access.AuthReply, wait time.Duration, err error) {
	known, err := g.ByClientCertificate()
	switch {
	case err != nil:
		return reply, 0, err
	case !known:
		return reply, 0, &protocol.Error{Code: protocol.Throttled, Detail: "the certificate's user was removed during this login", Hint: "try again"}
	}
	return access.AuthReply{Done: true, User: g.User(), Roles: g.view.User.Roles}, 0, nil
}

// Principal returns what Assume needs on another node: the user's name, and the other names of its certificate. It is
// safe for concurrent use.
func (g *Gate) Principal() string {
	if i := g.identity.Load(); i != nil {
		return i.aliases.Join(i.User)
	}
	return ""
}

// KeepsCertificate refuses a change that revokes the connection's own certificate, or turns it into the login of another
// user who is no admin. It may be the last admin's only certificate.
func (g *Gate) KeepsCertificate(after *auth.Table) error {
	certificate, mapping := g.ownCertificate()
	if certificate.IsZero() {
		return nil
	}
	if certificate.Revoked(after, mapping) != nil {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "the rule would revoke the certificate of this connection",
			Hint: "connect with a certificate that stays valid"}
	}
	if other := g.displacedBy(after); other != "" && g.displacedBy(g.guard.Table()) == "" {
		return &protocol.Error{Code: protocol.BadRequest,
			Detail: fmt.Sprintf("the certificate of this connection would log in as user %q instead of %q", other, g.User()),
			Hint:   "choose another user name, or connect with another certificate"}
	}
	return nil
}

// displacedBy helps to keep an admin from locking themselves out. A certificate that names a user takes precedence over
// a password (but see CertificateMayYield), so a change of users can alter who this client is at its next connection.
// displacedBy returns that other user under the table t, or "" if the client would stay the same user or become an
// admin. A client whose own user is gone has no login to lose.
func (g *Gate) displacedBy(t *auth.Table) string {
	if !g.certificateFirst || t.User(g.User()) == nil {
		return ""
	}
	certificate, mapping := g.ownCertificate()
	user, aliases := certificate.Principal(t, mapping)
	if aliases.RulesOnly || user == g.User() {
		return ""
	}
	next := Identity{User: user, aliases: aliases}
	if next.View(t).From(g.host).Allows(access.ResourceCluster, "", protocol.RightAdmin) {
		return ""
	}
	return user
}

// acceptProxied records the client certificate that a gateway passes on before the login, and refuses it if it is revoked.
func (g *Gate) acceptProxied(data string) (reply access.AuthReply, wait time.Duration, err error) {
	if g.proxied != nil {
		return reply, 0, &protocol.Error{Code: protocol.BadRequest, Detail: certs.Mechanism + " was already sent"}
	}
	certificate, err := certs.Decode(data)
	if err != nil {
		return reply, 0, &protocol.Error{Code: protocol.BadRequest, Detail: certs.Mechanism + ": " + err.Error()}
	}
	_, mapping := g.ownCertificate()
	g.proxied = &proxiedCertificate{certificate, mapping}
	if refusal := g.proxied.revoked(g.guard.Table()); refusal != nil {
		g.auditProxied(refusal)
		return reply, 0, refusal
	}
	return reply, 0, nil
}

// auditProxied writes the certificate of a gateway's client to the audit log, if there is one. refusal is nil if it was
// accepted. Any client with a password can claim a certificate, so the record says whose word it rests on, unless a
// gateway has vouched for it with its token.
func (g *Gate) auditProxied(refusal error) {
	if g.proxied == nil {
		return
	}
	name := sanitize(g.proxied.Name())
	if i := g.Identity(); i != nil && i.gateway == "" {
		name += ", reported by a connection of user " + i.User
	}
	_, peer := g.site.From()
	g.guard.AuditCertificate(name, sanitize(g.proxied.Fingerprint()), peer, refusal)
}

// certify authenticates the connection as the user whose certificate a gateway has verified. The gateway proves itself
// with a token, and the connection gets none of the gateway's own rights.
func (g *Gate) certify(data string) (reply access.AuthReply, wait time.Duration, err error) {
	token, _, _ := strings.Cut(data, " ") // the common name follows, which the certificate has too
	table := g.guard.Table()
	gateway, id := table.Token(token, g.site.Clock())
	if gateway == nil {
		return g.refuseNameless(access.MechanismCertificate, &protocol.Error{Code: protocol.Unauthenticated, Detail: "the gateway's token is invalid"})
	}
	how := "certificate through " + gateway.Name
	if g.proxied == nil {
		refusal := &protocol.Error{Code: protocol.Unauthenticated, Detail: "the gateway has not sent " + certs.Mechanism}
		return reply, 0, g.auditFailure(how, "", refusal)
	}
	identity := &Identity{gateway: gateway.Name, token: id, proxied: g.proxied}
	identity.User, identity.aliases = g.proxied.Principal(table, g.proxied.mapping)
	if err := g.checkCertified(identity, table); err != nil {
		return reply, 0, g.auditFailure(how, identity.User, err)
	}
	if err := g.admit(identity, table, how); err != nil {
		return reply, 0, err
	}
	return access.AuthReply{Done: true, User: identity.User, Roles: g.view.User.Roles}, 0, nil
}

// checkCertified returns nil if a gateway may log in its client as i, and otherwise an error that explains why not.
func (g *Gate) checkCertified(i *Identity, t *auth.Table) error {
	refusal := &protocol.Error{Code: protocol.Unauthenticated}
	_, mapping := g.ownCertificate()
	switch rule := i.aliases.SkippedDenial(t, i.User); {
	case rule != nil:
		refusal.Detail = fmt.Sprintf("logging in the certificate as %q would skip the rule: %s", sanitize(i.User), rule)
	case i.User == "" && mapping != nil:
		refusal.Detail = fmt.Sprintf("no rule of tls.principal_mapping gives a name to %q", sanitize(i.proxied.Name()))
	case i.View(t) == nil:
		refusal.Detail = fmt.Sprintf("the certificate's principal %q has neither a user nor an ACL, or %s may not log it in", sanitize(i.User), i.gateway)
		grant := access.Rule{Name: i.gateway, Resource: access.ResourceCertificate, Pattern: "USER", Rights: access.RightsOf(protocol.RightWrite)}
		refusal.Hint = "an admin can create the user and allow it: " + access.RuleCommand("add", &grant)
	default:
		return nil
	}
	return refusal
}
