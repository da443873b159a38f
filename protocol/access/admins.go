package access

import (
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// minAdminLifetime is how long a token must stay valid to take the place of the last admin's credential.
const minAdminLifetime = 24 * time.Hour

// UsableUntil returns when the user's last password or token expires, in ns since 1970. It is 0 if there is none.
func (m *UserInfo) UsableUntil() (until int64) {
	if m.Password {
		return math.MaxInt64
	}
	for _, token := range m.Tokens {
		if token.Expires == 0 {
			return math.MaxInt64
		}
		until = max(until, int64(token.Expires))
	}
	return until
}

// CheckAdminRemains refuses a change of users or rules that leaves no usable admin. before and after are the latest
// UsableUntil of the users with the role admin.
func CheckAdminRemains(before, after, now int64, callerStaysAdmin bool) error {
	// The change shortens the last admin credential's life to less than minAdminLifetime.
	losesCredential := before > now && after < before && after < now+int64(minAdminLifetime)
	// Nothing shows who has a certificate, so the caller is then the only admin that is known to be usable.
	losesCaller := after <= now && !callerStaysAdmin
	if losesCredential || losesCaller {
		return &protocol.Error{Code: protocol.BadRequest,
			Detail: "no admin with a password or token would remain, apart from tokens that expire within a day",
			Hint:   "create another admin first"}
	}
	return nil
}
