package meta

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// MaxLogins bounds the logins of all users. A further one is refused, so that no user can end those of another.
const MaxLogins = 4096

// MaxUserLogins bounds the logins of one user. A further one ends the oldest.
const MaxUserLogins = 64

// Login is what a cluster stores of a browser's login. It holds no secret.
type Login struct {
	ID         string `json:"id"` // the hash of the cookie
	User       string `json:"user"`
	Credential string `json:"credential"` // gate.Identity.Fingerprint
	Expires    int64  `json:"expires"`    // ns since 1970
}

// AddLogin stores a login. It drops the expired ones, and the user's oldest beyond MaxUserLogins.
type AddLogin struct {
	Login Login `json:"login"`
	Now   int64 `json:"now"` // the proposer's time, ns since 1970
}

// Login returns the login with an ID, which may have expired.
func (s *State) Login(id string) (Login, bool) {
	if i := slices.IndexFunc(s.logins, func(l Login) bool { return l.ID == id }); i >= 0 {
		return s.logins[i], true
	}
	return Login{}, false
}

// addLogin adds a login and drops the expired ones. A user who already has MaxUserLogins loses the oldest.
func (s *State) addLogin(c *AddLogin) (Change, error) {
	logins := slices.DeleteFunc(slices.Clone(s.logins), func(l Login) bool { return l.Expires <= c.Now })
	same, count := func(l Login) bool { return l.User == c.Login.User }, 0
	for _, l := range logins {
		if same(l) {
			count++
		}
	}
	oldest := slices.IndexFunc(logins, same)
	if count >= MaxUserLogins {
		logins = slices.Delete(logins, oldest, oldest+1)
	}
	if len(logins) >= MaxLogins {
		return Change{}, &protocol.Error{Code: protocol.Quota, Detail: "logins of the cluster", Actual: MaxLogins + 1, Limit: MaxLogins, Setting: "logins"}
	}
	return Change{logins: new(append(logins, c.Login))}, nil
}

func (s *State) removeLogin(id string) Change {
	return Change{logins: new(slices.DeleteFunc(slices.Clone(s.logins), func(l Login) bool { return l.ID == id }))}
}
