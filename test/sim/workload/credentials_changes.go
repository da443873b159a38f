package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

// issuer creates a user with a credential. It returns nil unless that was confirmed.
type issuer func(ctx context.Context, rng *rand.Rand, user string) *credential

// accessChange is a request of an administrator.
type accessChange func(ctx context.Context, p *Process) error

// revocation is one way to end a credential.
type revocation struct {
	name       string
	change     accessChange // nil = the credential expires
	expires    time.Time
	keepsLogin bool
	successor  *Secret // works afterwards; nil = none
}

const clientRoles = access.RoleProducer | access.RoleConsumer

func (w *credentials) try(ctx context.Context, rng *rand.Rand, what string, change accessChange) model.Call {
	request := func(ctx context.Context, p *Process) (string, error) { return "done", change(ctx, p) }
	// Most changes get enough time, because one with an unknown outcome leaves little to check.
	if rng.IntN(3) > 0 {
		call, _ := w.operators.Do(ctx, w.operators.Admin, patientTimeout, what, request) // the call has the outcome
		return call
	}
	call, _ := w.operators.Try(ctx, rng, what, request) // the call has the outcome
	return call
}

// confirm reports whether a change has taken effect.
func (w *credentials) confirm(ctx context.Context, rng *rand.Rand, what string, change accessChange) bool {
	call := w.try(ctx, rng, what, change)
	return call.Outcome == model.Done
}

func (w *credentials) addUser(ctx context.Context, rng *rand.Rand, user string, password *string) bool {
	return w.confirm(ctx, rng, "add "+user, putUser(user, access.UserChange{New: true, Roles: new(clientRoles), Password: password}))
}

// newCredential adds the revocations that apply to every kind.
func (w *credentials) newCredential(kind string, s Secret, revocations ...revocation) *credential {
	denial := access.Rule{Deny: true, Name: s.User, Pattern: w.name, Rights: access.RightsOf(protocol.RightRead, protocol.RightWrite)}
	revocations = append(revocations,
		revocation{name: "removed user", change: func(ctx context.Context, p *Process) error { return p.DeleteUser(ctx, s.User) }},
		revocation{name: "denied topic", change: putRule(denial), keepsLogin: true})
	return &credential{Secret: s, history: model.Credential{Name: "the " + kind + " of " + s.User}, revocations: revocations}
}

func (w *credentials) issuePassword(ctx context.Context, rng *rand.Rand, user string) *credential {
	const first, second = "first password", "second password"
	if !w.addUser(ctx, rng, user, new(first)) {
		return nil
	}
	all := []string{scram.Mechanism, scram.Mechanism512}
	one := OneOf(rng, all...)
	return w.newCredential("password", Secret{User: user, Password: first, Mechanisms: all},
		revocation{name: "changed password", change: putUser(user, access.UserChange{Password: new(second)}),
			successor: &Secret{User: user, Password: second, Mechanisms: all}},
		revocation{name: "changed keys of one mechanism", change: putKeys(user, one, second),
			successor: &Secret{User: user, Password: second, Mechanisms: []string{one}}},
		revocation{name: "deleted password", change: putUser(user, access.UserChange{Password: new("")})},
		revocation{name: "deleted keys of one mechanism", change: putKeys(user, one, "")})
}

func (w *credentials) issueToken(ctx context.Context, rng *rand.Rand, user string) *credential {
	var expires time.Time
	if rng.IntN(4) == 0 {
		expires = time.Now().Add(4 * time.Second)
	}
	var token, id string
	addToken := func(ctx context.Context, p *Process) (err error) {
		token, id, err = p.NewToken(ctx, user, expires)
		return err
	}
	if !w.addUser(ctx, rng, user, nil) || !w.confirm(ctx, rng, "add a token for "+user, addToken) {
		return nil
	}
	c := w.newCredential("token", Secret{User: user, Token: token},
		revocation{name: "revoked token", change: func(ctx context.Context, p *Process) error { return p.DeleteToken(ctx, user, id) }})
	if !expires.IsZero() {
		c.revocations = []revocation{{name: "expired token", expires: expires}}
	}
	return c
}

func (w *credentials) issueCertificate(ctx context.Context, rng *rand.Rand, user string) *credential {
	if !w.addUser(ctx, rng, user, nil) {
		return nil
	}
	authority := w.Authorities.add(user)
	renewed := &Secret{User: user, Certificate: &authority.Issue(user).Certificate}
	if rng.IntN(5) == 0 {
		brief := authority.Issue(user, tlstest.ValidFor(4*time.Second))
		c := w.newCredential("certificate", Secret{User: user, Certificate: &brief.Certificate})
		c.revocations = []revocation{{name: "expired certificate", expires: brief.Leaf.NotAfter, successor: renewed}}
		return c
	}
	issued := authority.Issue(user)
	return w.newCredential("certificate", Secret{User: user, Certificate: &issued.Certificate},
		revocation{name: "denied certificate", change: denyCertificate(user)},
		revocation{name: "revoked certificate", change: denyCertificate(certs.Fingerprint(issued.Leaf)), successor: renewed},
		revocation{name: "removed authority", change: func(context.Context, *Process) error {
			w.Authorities.remove(authority)
			return nil
		}})
}

// changeUnrelated changes a credential's user in a way that must not affect its clients.
func (w *credentials) changeUnrelated(ctx context.Context, rng *rand.Rand, c *credential) {
	addToken := func(ctx context.Context, p *Process) error {
		_, _, err := p.NewToken(ctx, c.User, time.Time{})
		return err
	}
	w.try(ctx, rng, "change "+c.User, OneOf(rng,
		addToken,
		putUser(c.User, access.UserChange{Roles: new(clientRoles | access.RoleReadOnly)}),
		putUser(c.User, access.UserChange{Quotas: &access.Quotas{Connections: 1000}}),
		putRule(access.Rule{Deny: true, Name: c.User, Pattern: "other", Rights: access.RightsOf(protocol.RightWrite)})))
}

// revoke ends a credential in one of its ways. It returns the credential that works from then on, or nil.
func (w *credentials) revoke(ctx context.Context, rng *rand.Rand, c *credential) *credential {
	r := OneOf(rng, c.revocations...)
	var call model.Call
	if r.change != nil {
		call = w.try(ctx, rng, r.name+" of "+c.User, r.change)
	} else {
		Sleep(ctx, time.Until(r.expires))
		call = model.Call{Start: w.Since(r.expires), End: w.Since(r.expires), Outcome: model.Done}
		w.Note(c.User, "has an %s", r.name)
	}
	w.mu.Lock()
	c.history.Revocation = &call
	c.history.KeepsLogin = r.keepsLogin
	w.mu.Unlock()
	if call.Outcome != model.Done {
		return nil
	}
	w.Reach(r.name)
	if r.successor == nil {
		return nil
	}
	return w.newCredential("second credential", *r.successor)
}

func putUser(user string, change access.UserChange) accessChange {
	return func(ctx context.Context, p *Process) error {
		_, err := p.PutUser(ctx, user, change)
		return err
	}
}

func putRule(rule access.Rule) accessChange {
	return func(ctx context.Context, p *Process) error { return p.PutRule(ctx, rule) }
}

func denyCertificate(name string) accessChange {
	return putRule(access.Rule{Deny: true, Subject: access.SubjectEveryone, Resource: access.ResourceCertificate, Pattern: name,
		Rights: access.RightsOf(protocol.RightWrite)})
}

// putKeys sets the password of one mechanism, as the gateway does for Kafka's tools. An empty one deletes it.
func putKeys(user, mechanism, password string) accessChange {
	return func(ctx context.Context, p *Process) error {
		keys := scram.Keys{Mechanism: mechanism}
		if password != "" {
			keys.Salt = "the salt of " + user
			keys.Iterations = scram.MinIterations
			if err := keys.SetPassword(password); err != nil {
				return err
			}
		}
		return p.Ask(ctx, protocol.OpScramPut, user, (*access.ScramPut)(&keys), nil)
	}
}
