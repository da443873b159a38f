package model

import (
	"slices"
	"strings"
	"time"
)

// Right is a set of rights on a topic.
type Right uint8

// The rights that the simulation uses.
const (
	MayRead Right = 1 << iota
	MayWrite
	MayDescribe
)

// rightsOfRole returns what a role may do with every topic whose name has no leading underscore.
func rightsOfRole(role string) Right {
	switch role {
	case "producer":
		return MayWrite | MayDescribe
	case "consumer", "read-only":
		return MayRead | MayDescribe
	}
	return 0
}

// Access is the history of users, rules and tokens.
type Access struct {
	Roles     map[string]*Register[string] // of each user: one role, or none
	Rules     []*AccessRule
	Decisions []Decision
	Tokens    []*Token
	Slack     time.Duration
}

// AccessRule is a rule whose rights are set and removed. It names a user, a role, or neither for everyone.
type AccessRule struct {
	Deny       bool
	User, Role string
	Pattern    string
	IsPrefix   bool
	Rights     Register[Right] // 0 = the rule does not exist
}

// Decision is an answer that shows whether a user has a right on a topic.
type Decision struct {
	Look
	User, Topic string
	Right       Right
	Allowed     bool
}

// Token is a token of a user that may be deleted and created again.
type Token struct {
	ID      string
	Created Call
	Expires time.Duration // Never if it does not
	Ends    []Call        // its revocations, and the deletions of its user
	Logins  []View[bool]
}

// Check applies the rules of access.
func (a *Access) Check() (v Verdict) {
	for _, d := range a.Decisions {
		mayAllow, mayDeny := a.possibleDecisions(d)
		v.Require(!d.Allowed || mayAllow, "access/denied", "%s has a right that it must lack: %+v", d.User, d)
		v.Require(d.Allowed || mayDeny, "access/allowed", "%s lacks a right that it must have: %+v", d.User, d)
	}
	for _, rule := range a.Rules {
		v = append(v, rule.Rights.Check("access/rule", "the rule for "+rule.User+rule.Role+" on "+rule.Pattern)...)
	}
	for _, t := range a.Tokens {
		for _, login := range t.Logins {
			mayWork, mayFail := t.possibleLogins(login.Look, a.Slack)
			v.Require(!login.Value || mayWork, "access/revoked", "token %s works at %v", t.ID, login.At)
			v.Require(login.Value || mayFail, "access/token", "token %s is refused at %v", t.ID, login.At)
		}
	}
	return v
}

// possibleDecisions applies "roles + allow rules - deny rules" to all values that they may have had.
func (a *Access) possibleDecisions(d Decision) (mayAllow, mayDeny bool) {
	for _, role := range a.Roles[d.User].Possible(d.Look) {
		mayGrant := rightsOfRole(role)&d.Right != 0 && !strings.HasPrefix(d.Topic, "_")
		mustGrant, mayForbid, mustForbid := mayGrant, false, false
		for _, rule := range a.Rules {
			if !rule.covers(d.User, role, d.Topic) {
				continue
			}
			possible := rule.Rights.Possible(d.Look)
			may := slices.ContainsFunc(possible, func(r Right) bool { return r&d.Right != 0 })
			must := !slices.ContainsFunc(possible, func(r Right) bool { return r&d.Right == 0 })
			if rule.Deny {
				mayForbid, mustForbid = mayForbid || may, mustForbid || must
			} else {
				mayGrant, mustGrant = mayGrant || may, mustGrant || must
			}
		}
		mayAllow = mayAllow || mayGrant && !mustForbid
		mayDeny = mayDeny || !mustGrant || mayForbid
	}
	return mayAllow, mayDeny
}

func (r *AccessRule) covers(user, role, topic string) bool {
	subject := (r.User == "" || r.User == user) && (r.Role == "" || r.Role == role)
	return subject && (r.Pattern == topic || r.IsPrefix && strings.HasPrefix(topic, r.Pattern))
}

func (t *Token) possibleLogins(l Look, slack time.Duration) (mayWork, mayFail bool) {
	mayWork = t.Created.PossibleBy(l.At) && l.Since < t.Expires+slack
	mayFail = !t.Created.DoneBefore(l.Since) || l.At > t.Expires-slack
	for _, end := range t.Ends {
		if t.Created.DoneBefore(end.Start) && end.DoneBefore(l.Since) {
			mayWork = false
		}
		if end.PossibleBy(l.At) && !end.DoneBefore(t.Created.Start) {
			mayFail = true
		}
	}
	return mayWork, mayFail
}
