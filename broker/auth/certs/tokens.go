package certs

import (
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
)

// token is one that expires at some time.
type token struct {
	validity
	user, id string
	replaced bool          // its user has a newer one that lasts longer
	usedAt   *atomic.Int64 // ns since 1970; shared by the lists of all tables
}

// tokenList has the expiring tokens of a table. It is immutable.
type tokenList struct {
	table  *auth.Table
	tokens []*token // the first to expire first
	byID   map[string]*token
}

// UseToken records that a connection is logged in with a token, because the warning about an expiring token depends on
// whether it is still used. A token that is newer than the last Status is ignored, so that a login never waits for the
// list of tokens to be rebuilt.
func (t *ExpiryTracker) UseToken(id string) {
	if k := t.tokens.Load().find(id); k != nil {
		k.usedAt.Store(time.Now().UnixNano())
	}
}

func (l *tokenList) find(id string) *token {
	if l == nil {
		return nil
	}
	return l.byID[id]
}

// currentTokens returns the tokens that have an expiry, the earliest first. It rebuilds the list only if the table of
// users has changed, and carries over when each token was last used.
func (t *ExpiryTracker) currentTokens() *tokenList {
	if t.table == nil {
		return &tokenList{}
	}
	last, table := t.tokens.Load(), t.table()
	if last != nil && last.table == table {
		return last
	}
	next := &tokenList{table: table, byID: map[string]*token{}}
	for _, u := range table.Users() {
		for i, stored := range u.Tokens {
			if stored.Expires == 0 {
				continue
			}
			k := &token{user: u.Name, id: stored.ID, usedAt: new(atomic.Int64)}
			k.validity = validity{time.Unix(0, stored.Created), time.Unix(0, stored.Expires)}
			// A token is replaced if its user has a newer one that lasts longer.
			k.replaced = slices.ContainsFunc(u.Tokens[i+1:], func(newer auth.Token) bool {
				return newer.Expires == 0 || newer.Expires > stored.Expires
			})
			if known := last.find(k.id); known != nil {
				k.usedAt = known.usedAt
			}
			next.tokens = append(next.tokens, k)
			next.byID[k.id] = k
		}
	}
	slices.SortStableFunc(next.tokens, func(a, b *token) int { return a.until.Compare(b.until) })
	t.tokens.CompareAndSwap(last, next)
	return next
}

// reported returns the tokens whose expiry deserves a warning now, the earliest first.
func (l *tokenList) reported(now time.Time) (list []*token) {
	for _, k := range l.tokens {
		if k.needsAttention(now) {
			list = append(list, k)
		}
	}
	return list
}

// needsAttention reports whether to warn that a token expires. A token that has a successor matters only while a client
// still uses it. One that expired long ago is taken as abandoned.
func (k *token) needsAttention(now time.Time) bool {
	abandoned := now.Sub(k.until) > k.warningPeriod()
	if !k.due(now) || abandoned {
		return false
	}
	usedAt := time.Unix(0, k.usedAt.Load())
	inUse := k.due(usedAt) && now.Sub(usedAt) <= useMemory
	// A short-lived token that nobody uses was meant to lapse, so it needs no warning.
	if k.shortLived() {
		return inUse && !k.replaced
	}
	return inUse || !k.replaced
}
