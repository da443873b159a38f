package definitions

import (
	"flag"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Caller identifies the user who runs apply. The zero value is no user.
type Caller struct {
	Name    string
	tokenID string
}

func (c Caller) is(u *access.UserInfo) bool {
	hasToken := slices.ContainsFunc(u.Tokens, func(t access.TokenInfo) bool { return t.ID == c.tokenID })
	return u.Name == c.Name || hasToken
}

// callerOf reads the caller from the login flags, which by now include the environment and the context.
func callerOf(fs *flag.FlagSet) (Caller, error) {
	value := func(name string) string { return fs.Lookup(name).Value.String() }
	switch {
	case value("token-file") != "":
		text, err := textfile.ReadFile(value("token-file"), textfile.MaxFileBytes)
		return Caller{tokenID: access.TokenID(strings.TrimSpace(textfile.FirstLine(text)))}, err
	case value("user") != "":
		return Caller{Name: value("user")}, nil
	case value("tls-cert") != "":
		pair, err := textfile.LoadKeyPair(value("tls-cert"), value("tls-key"))
		if err != nil {
			return Caller{}, err
		}
		return Caller{Name: pair.Leaf.Subject.CommonName}, nil
	}
	return Caller{}, nil
}
