package certs

import (
	"context"
	"crypto/x509"
	"log/slog"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

const (
	readInterval = 5 * time.Second
	// useMemory is how long a credential counts as in use after its last connection, so that short ones raise alerts too.
	useMemory = time.Hour
	// maxRemote bounds the due certificates of clients that are remembered.
	maxRemote = 1000
)

// ExpiryTracker knows the certificates and tokens of a process. It is safe for concurrent use.
type ExpiryTracker struct {
	table  func() *auth.Table
	tokens atomic.Pointer[tokenList]

	mu       sync.Mutex
	own      map[string]ownCertificate     // by setting
	remote   map[string]*remoteCertificate // by signature; only due ones
	outdated map[string]bool               // by setting; see Source.Outdated
}

// ownCertificate is what a Source last returned.
type ownCertificate struct {
	chain      []*x509.Certificate
	advertised string
}

// remoteCertificate is a link in the chain of the other side of a connection.
type remoteCertificate struct {
	validity
	name   string
	usedAt time.Time
}

// NewExpiryTracker returns a tracker of the tokens in a table, which is nil in a process without users.
func NewExpiryTracker(table func() *auth.Table) *ExpiryTracker {
	return &ExpiryTracker{table: table, own: map[string]ownCertificate{}, remote: map[string]*remoteCertificate{}, outdated: map[string]bool{}}
}

// CheckExpiry returns the status of a process that is not running. table may be nil.
func CheckExpiry(sources []ExpirySource, table func() *auth.Table) ExpiryStatus {
	t := NewExpiryTracker(table)
	t.Read(sources)
	return t.Status()
}

// Read reads the certificates of the process. A source that cannot be read keeps its last ones, as handshakes do.
func (t *ExpiryTracker) Read(sources []ExpirySource) {
	for _, s := range sources {
		chain := s.read(time.Now())
		outdated := s.Outdated != nil && s.Outdated()
		t.mu.Lock()
		if chain != nil {
			t.own[s.Setting] = ownCertificate{chain, s.Advertised}
		}
		t.outdated[s.Setting] = outdated
		t.mu.Unlock()
	}
}

// Watch reads the process's certificates again every few seconds, until ctx ends, and logs those that are invalid and
// the credentials that need renewal. It logs each finding only once a day.
func (t *ExpiryTracker) Watch(ctx context.Context, sources func() []ExpirySource, log *slog.Logger) {
	loggedAt := map[string]time.Time{}
	report := func(level slog.Level, message string, findings []string) {
		for _, text := range findings {
			if _, logged := loggedAt[text]; !logged {
				loggedAt[text] = time.Now()
				log.Log(ctx, level, message, "detail", text)
			}
		}
	}
	for {
		maps.DeleteFunc(loggedAt, func(_ string, at time.Time) bool { return time.Since(at) >= day })
		status := t.Status()
		report(slog.LevelError, "a certificate is not valid", status.Invalid)
		report(slog.LevelWarn, "a certificate or token needs renewal", status.Notices(true))
		if concurrent.Sleep(ctx, readInterval) != nil {
			return
		}
		t.Read(sources())
	}
}

// UseChains is given the verified chains of a connection's other side, and remembers the certificates in the best chain
// that should be renewed, so that Status warns of them. Short-lived certificates are left out, because a program renews
// those.
func (t *ExpiryTracker) UseChains(chains [][]*x509.Certificate) {
	if len(chains) == 0 {
		return
	}
	now := time.Now()
	for _, c := range bestChain(chains) {
		if v := validityOf(c); v.due(now) && !v.shortLived() {
			t.useRemote(c, now)
		}
	}
}

// useRemote records that a connection has depended on another party's certificate, so that a warning can name it. It
// remembers at most maxRemote.
func (t *ExpiryTracker) useRemote(c *x509.Certificate, now time.Time) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if known := t.remote[string(c.Signature)]; known != nil {
		known.usedAt = now
	} else if len(t.remote) < maxRemote {
		t.remote[string(c.Signature)] = &remoteCertificate{validityOf(c), nameOf(c), now}
	}
}

// ExpiryStatus returns the certificates and tokens that have expired or should be renewed. It reads no files. It also forgets
// the certificates of peers that no connection has used for useMemory.
func (t *ExpiryTracker) Status() ExpiryStatus {
	s := ExpiryStatus{now: time.Now()}
	s.tokens = t.currentTokens().reported(s.now)

	t.mu.Lock()
	defer t.mu.Unlock()
	for _, setting := range slices.Sorted(maps.Keys(t.own)) {
		own := t.own[setting]
		s.addOwn(setting, own.chain)
		s.checkName(setting, own.chain[0], own.advertised)
	}
	for _, setting := range slices.Sorted(maps.Keys(t.outdated)) {
		if t.outdated[setting] {
			s.Outdated = append(s.Outdated, "cannot reload "+setting+" or a file that belongs to it, so the previous content is still in use "+
				"and a restart may fail; the log has the error")
		}
	}
	for signature, c := range t.remote {
		if s.now.Sub(c.usedAt) > useMemory {
			delete(t.remote, signature)
		} else {
			s.remote = append(s.remote, *c)
		}
	}
	return s
}
