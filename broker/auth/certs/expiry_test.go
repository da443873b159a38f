package certs

import (
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/test/testenv/system"
	"github.com/millrace-mq/millrace/test/testenv/tlstest"
)

const year = 365 * day

func lasts(d time.Duration) func(*x509.Certificate) {
	return func(c *x509.Certificate) { c.NotBefore, c.NotAfter = time.Now(), time.Now().Add(d) }
}

// renew returns a root with the same name and key, and another expiry.
func renew(t *testing.T, root *tlstest.Issued, left time.Duration) *tlstest.Issued {
	template, next := *root.Leaf, *root
	template.NotAfter = time.Now().Add(left)
	der, err := x509.CreateCertificate(rand.Reader, &template, &template, template.PublicKey, root.PrivateKey)
	require.NoError(t, err)
	next.Certificate.Certificate = [][]byte{der}
	next.Leaf = parse(next.Certificate.Certificate)[0]
	return &next
}

func bundle(t *testing.T, list ...*tlstest.Issued) string {
	text := "\ufeff"
	for _, c := range list {
		text += strings.ReplaceAll(c.PEM(), "\n", "\r\n")
	}
	file := filepath.Join(t.TempDir(), "bundle")
	require.NoError(t, os.WriteFile(file, []byte(text), 0o600))
	return file
}

func served(c *tlstest.Issued, authorities string) ExpirySource {
	current := func(*tls.ClientHelloInfo) (*tls.Config, error) {
		return &tls.Config{Certificates: []tls.Certificate{c.Certificate}}, nil
	}
	return Served("tls.cert", &tls.Config{GetConfigForClient: current}, authorities)
}

func findings(s ExpiryStatus) string {
	return strings.Join(append(s.Notices(true), s.Invalid...), "\n")
}

func TestACertificateIsDueLateInItsLifetime(t *testing.T) {
	for lifetime, warning := range map[time.Duration]time.Duration{time.Hour: 6 * time.Minute, 90 * day: 9 * day, 2 * year: 30 * day} {
		synctest.Test(t, func(t *testing.T) {
			leaf := renew(t, tlstest.NewAuthority(t, "root"), 9*year).Issue("node", lasts(lifetime))
			tracker := NewExpiryTracker(nil)
			tracker.Read([]ExpirySource{served(leaf, "")})
			require.Equal(t, []Deadline{{"tls.cert", leaf.Leaf.NotAfter}}, tracker.Status().Deadlines)
			time.Sleep(lifetime - warning)
			require.Empty(t, findings(tracker.Status()))
			time.Sleep(time.Second)
			require.Len(t, tracker.Status().Expiring, 1)
			require.Empty(t, tracker.Status().Invalid)
			time.Sleep(warning)
			require.Empty(t, tracker.Status().Expiring)
			require.Len(t, tracker.Status().Invalid, 1)
		})
	}
}

func TestOnlyNeededAuthoritiesCount(t *testing.T) {
	due := tlstest.NewAuthority(t, "root")
	good, expired := renew(t, due, year), renew(t, due, -day)
	namesake := renew(t, tlstest.NewAuthority(t, "root"), year)
	leaf := good.Issue("node", lasts(time.Hour))
	middle := good.Issue("middle", tlstest.AsAuthority)
	early := good.Issue("node", func(c *x509.Certificate) { c.NotBefore = time.Now().Add(time.Hour) })
	for name, c := range map[string]struct {
		source ExpirySource
		want   string
	}{
		"intermediate":          {served(middle.Issue("node", lasts(year)), ""), `"CN=middle", on which tls.cert depends, expires`},
		"root":                  {served(leaf, bundle(t, due)), `"CN=root", on which tls.cert depends, expires`},
		"root with another key": {served(leaf, bundle(t, namesake, expired)), `"CN=root", on which tls.cert depends, expired`},
		"renewed root":          {served(leaf, bundle(t, expired, good, due)), "^$"},
		"old root in the chain": {served(expired.Issue("node", lasts(day)), bundle(t, good)), "^$"},
		"replaced root":         {served(namesake.Issue("node", lasts(day)), bundle(t, expired, namesake)), "^$"},
		"stray in the chain":    {ChainFile("f", bundle(t, leaf, middle)), "^$"},
		"not yet valid":         {served(early, ""), "is not valid before"},
		"bundle with a new one": {Bundle("f", bundle(t, expired, namesake, due)), "^$"},
		"bundle without one":    {Bundle("f", bundle(t, expired, due)), "^the certificate of f expires .* renew it$"},
	} {
		status := CheckExpiry([]ExpirySource{c.source}, nil)
		require.Len(t, status.Deadlines, 1, name)
		require.Regexp(t, c.want, findings(status), name)
	}
}

func TestRenewalsAreSilentUntilTheyStop(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		root, file := tlstest.NewAuthority(t, "root"), bundle(t)
		var log system.Output
		sources := func() []ExpirySource { return []ExpirySource{ChainFile("f", file)} }
		go NewExpiryTracker(nil).Watch(t.Context(), sources, slog.New(slog.NewTextHandler(&log, nil)))
		for range 3 {
			require.NoError(t, os.Rename(root.Issue("node", lasts(3*time.Minute)).File(), file))
			time.Sleep(2 * time.Minute)
		}
		require.Empty(t, log.String())
		require.NoError(t, os.Remove(file))
		time.Sleep(2 * time.Minute)
		require.Regexp(t, "^.*WARN.*expires at.*\n.*ERROR.*expired at.*\n$", log.String())
	})
}

func TestRemoteCertificatesWarnWhileTheyAreUsed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		due := tlstest.NewAuthority(t, "root")
		good, tracker := renew(t, due, year), NewExpiryTracker(nil)
		brief := good.Issue("brief", lasts(time.Hour)).Leaf
		time.Sleep(59 * time.Minute)
		tracker.UseChains([][]*x509.Certificate{{brief, due.Leaf}, {brief, good.Leaf}})
		require.Empty(t, findings(tracker.Status()))

		tracker.UseChains([][]*x509.Certificate{{due.Issue("shop").Leaf, due.Leaf}})
		require.Regexp(t, `authority "CN=root".*\n.*"CN=shop"`, findings(tracker.Status()))
		require.Equal(t, []string{"2 remote certificates must be renewed; the first expires at 2000-01-02T00:00:00Z; the log has the details"},
			tracker.Status().Notices(false))
		time.Sleep(useMemory + time.Second)
		require.Empty(t, findings(tracker.Status()))
	})
}

func TestWhichTokensWarn(t *testing.T) {
	for _, c := range []struct {
		lifetime, age         time.Duration
		replaced, used, warns bool
	}{
		{lifetime: 90 * day, age: 80 * day, used: true},
		{lifetime: 90 * day, age: 82 * day, warns: true},
		{lifetime: 90 * day, age: 82 * day, replaced: true},
		{lifetime: 90 * day, age: 82 * day, replaced: true, used: true, warns: true},
		{lifetime: 90 * day, age: 98 * day, warns: true},
		{lifetime: 90 * day, age: 91 * day, replaced: true},
		{lifetime: 90 * day, age: 100 * day},
		{lifetime: day, age: 23 * time.Hour},
		{lifetime: day, age: 23 * time.Hour, used: true, warns: true},
		{lifetime: day, age: 23 * time.Hour, used: true, replaced: true},
	} {
		synctest.Test(t, func(t *testing.T) {
			user, err := (&access.UserChange{New: true}).Request(nil)
			require.NoError(t, err)
			table, _, err := auth.New([auth.SecretSize]byte{}).PutUser("shop", &user, 0)
			require.NoError(t, err)
			issue := func(seed byte) string {
				put, _ := access.NewToken([8 + access.TokenBytes]byte{seed}, time.Now().Add(c.lifetime))
				table, err = table.PutToken("shop", &put, time.Now().UnixNano())
				require.NoError(t, err)
				return put.ID
			}
			id, tracker := issue(1), NewExpiryTracker(func() *auth.Table { return table })
			require.Empty(t, findings(tracker.Status()))
			time.Sleep(c.age)
			if c.used {
				tracker.UseToken(id)
			}
			if c.replaced {
				issue(2)
			}
			require.Equal(t, c.warns, strings.Contains(findings(tracker.Status()), id), "%+v", c)
			require.Equal(t, c.warns && c.replaced, strings.Contains(findings(tracker.Status()), "deploy the newer one"), "%+v", c)
			require.NotContains(t, fmt.Sprint(tracker.Status().Notices(false)), "shop")
			if c.replaced {
				time.Sleep(useMemory + time.Second)
				require.Empty(t, findings(tracker.Status()))
			}
		})
	}
}
