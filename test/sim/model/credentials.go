package model

import "time"

// RevocationBound is how long a credential may still work after its revocation was confirmed, or after it has expired.
const RevocationBound = 3 * time.Second

// Credential is a password, token or certificate from its confirmed creation to its revocation.
type Credential struct {
	Name       string
	Revocation *Call // nil = none; an expiry is a call that ends at that time
	KeepsLogin bool  // the revocation takes only its rights
	Uses       []Use
}

// UseKind is what a client did with a credential.
type UseKind string

// The kinds of uses. The last two are on a connection that may have logged in before the revocation.
const (
	UseLogin   UseKind = "login"
	UsePublish UseKind = "publish"
	UseReceive UseKind = "delivery" // it starts when its message was published
)

// Use is one attempt to use a credential. It is Refused only by an error that clients take as final.
type Use struct {
	Call
	Kind UseKind
	Addr string
}

// Credentials is the history of all credentials of a run.
type Credentials struct {
	All []*Credential
	Conditions

	// SharedMajority means that the topic has a replica on every node. Nodes that are cut off from the metadata then
	// cannot commit messages either.
	SharedMajority bool
}

// Check requires that what is revoked stops working, and that nothing else does.
func (h *Credentials) Check() (v Verdict) {
	for _, c := range h.All {
		for _, use := range c.Uses {
			unaffected := c.Revocation == nil || c.KeepsLogin && use.Kind == UseLogin
			switch {
			case unaffected || !c.Revocation.PossibleBy(use.End+h.Slack):
				v.Require(use.Outcome != Refused, "credential/refused", "%s is correct, but was refused: %+v", c.Name, use)
				v.Require(use.Outcome != Unknown || !h.Calm(use.End), "credential/available", "%s fails without a fault: %+v", c.Name, use)
			case c.Revocation.DoneBefore(use.Start-RevocationBound-h.Slack) && !h.mayBeCutOff(use):
				rule := Rule("credential/revoked_" + use.Kind)
				v.Require(use.Outcome != Done, rule, "%s was revoked at %v, but works: %+v", c.Name, c.Revocation.End, use)
			}
		}
	}
	return v
}

// mayBeCutOff reports whether a use can have been served by nodes that had no way to learn of a revocation.
func (h *Credentials) mayBeCutOff(use Use) bool {
	if use.Kind != UseLogin && h.SharedMajority {
		return false
	}
	return !h.Healthy(use.Start) || !h.Healthy(use.End)
}
