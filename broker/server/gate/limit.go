package gate

import (
	"context"

	"github.com/millrace-mq/millrace/broker/auth/guard"
)

// limitedSite is a Site whose listener has its own limiter.
type limitedSite interface {
	// LoginLimit returns a nil limiter if the login has had its turn already. The context ends every wait.
	LoginLimit() (context.Context, *guard.LoginLimiter, guard.LoginAttempt)
}

// defaultLimiter protects the other sites.
var defaultLimiter guard.LoginLimiter

// loginLimit returns the site's limiter of failed logins, or the default one.
func (g *Gate) loginLimit() (context.Context, *guard.LoginLimiter, guard.LoginAttempt) {
	if site, ok := g.site.(limitedSite); ok {
		return site.LoginLimit()
	}
	from, _ := g.site.From()
	return context.Background(), &defaultLimiter, guard.LoginAttempt{Addr: from}
}

// inTurn slows down the guessing of passwords. It calls verify, which checks the user's password, once the limiter of
// failed logins allows this connection an attempt, and audits it if the limiter reports throttling.
//
// Errors: Throttled if verify was not called.
func (g *Gate) inTurn(user string, verify func() (failed bool)) error {
	ctx, limiter, attempt := g.loginLimit()
	if limiter == nil {
		verify()
		return nil
	}
	attempt.User = user
	throttled, err := limiter.Check(ctx, attempt, verify)
	if throttled {
		g.auditThrottled()
	}
	if err != nil { // also when the server stops
		return guard.ErrLoginsBusy
	}
	return nil
}

// delayFailure slows down a client that keeps failing with something other than a password.
func (g *Gate) delayFailure() {
	ctx, limiter, attempt := g.loginLimit()
	if limiter != nil && limiter.Fail(ctx, attempt) {
		g.auditThrottled()
	}
}

func (g *Gate) auditThrottled() {
	g.Audit(guard.AuditThrottled, "AUTH", "", "too many failed attempts")
}
