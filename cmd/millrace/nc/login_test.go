package nc_test

import (
	"context"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// guarded starts a broker with authentication and the admin user root.
func guarded(t *testing.T) *brokertest.Broker {
	t.Helper()
	g, err := guard.Open(vfs.NewMem(), func() int64 { return time.Now().UnixNano() }, slog.New(slog.DiscardHandler))
	require.NoError(t, err)
	roles, password := access.RoleAdmin, "root's"
	put, err := (&access.UserChange{New: true, Roles: &roles, Password: &password}).Request([]byte("0123456789abcdef"))
	require.NoError(t, err)
	require.NoError(t, g.Change(func(t *auth.Table) (*auth.Table, error) {
		next, _, err := t.PutUser("root", &put, 1)
		return next, err
	}))
	return brokertest.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Auth, o.Guard = true, g }})
}

// Both passwords and tokens are tested.
func TestToolsAuthenticate(t *testing.T) {
	b := guarded(t)
	secret := func(name, text string) string {
		file := filepath.Join(t.TempDir(), name)
		require.NoError(t, os.WriteFile(file, []byte(text+"\nmore\n"), 0o600))
		return file
	}
	root := []string{"--user", "root", "--password-file", secret("password", "root's")}
	got := run(t, b.Addr(), "OPEN key=t\n", append([]string{"nc", "--heads"}, root...)...)
	require.Equal(t, cli.ExitOK, got.code, got.stderr)
	require.Contains(t, got.stdout, "RESPONSE OPEN #1 OK")
	require.NotContains(t, got.stdout, "AUTH")
	require.Contains(t, run(t, b.Addr(), "OPEN key=t\n", "nc", "--heads").stdout, "UNAUTHENTICATED")

	c, err := client.Open(context.Background(), b.Addr(), client.User("root", "root's"))
	require.NoError(t, err)
	token, _, err := c.NewToken(context.Background(), "root", time.Now().Add(time.Hour))
	require.NoError(t, err)
	require.NoError(t, c.Close())
	require.Equal(t, cli.ExitOK, run(t, b.Addr(), "", "nc", "ping", "-n", "1", "--token-file", secret("token", token+" \t")).code)
	for _, wrong := range [][]string{nil, {"--user", "root", "--password-file", secret("password", "wrong")}, {"--token-file", secret("token", "wrong")}} {
		got = run(t, b.Addr(), "", append([]string{"nc", "ping", "-n", "1"}, wrong...)...)
		require.Equal(t, cli.ExitRuntime, got.code, wrong)
		require.Contains(t, got.stderr, "UNAUTHENTICATED", wrong)
	}

	tokens := []string{"--token-file", secret("token", token+" \t")} // deriving the keys of a password takes a while, for each case
	got = run(t, b.Addr(), "", append([]string{"nc", "malform", "--every", "8", "--seed", "1", "-o", "json", "--only", "AUTH,USER_PUT,USER_LIST,USER_DELETE,TOKEN_PUT,RULE_CHANGE,RULE_LIST,RULE_CHECK"}, tokens...)...)
	require.Equal(t, cli.ExitOK, got.code, got.stdout+got.stderr)
	require.Contains(t, got.stdout, `"failed":0`)
	require.Regexp(t, `"accepted":[1-9]\d`, got.stdout, "behind the login")
	users := 0
	c, err = client.Open(context.Background(), b.Addr(), client.Token(token))
	require.NoError(t, err)
	for u, err := range c.Users(context.Background()) {
		require.NoError(t, err)
		require.Equal(t, "root", u.Name)
		users++
	}
	require.Equal(t, 1, users)
	for range c.Rules(context.Background()) {
		require.Fail(t, "a rule is left")
	}
	require.NoError(t, c.Close())
	require.Equal(t, cli.ExitUsage, run(t, "10.0.0.1:7654", "", "nc", "malform").code, "another machine")
}

// A tap neither records nor prints credentials, so replaying an authenticated session requires credentials of one's
// own.
func TestRecordedSessionContainsNoCredentials(t *testing.T) {
	system.Test(t)
	b := guarded(t)
	file := filepath.Join(t.TempDir(), "password")
	require.NoError(t, os.WriteFile(file, []byte("root's"), 0o600))
	root := []string{"--user", "root", "--password-file", file}
	recorded := filepath.Join(t.TempDir(), "login.mrs")
	ctx, stop := context.WithCancel(t.Context())
	var shown, said system.Output
	done := make(chan cli.ExitCode, 1)
	go func() {
		done <- cli.Run(ctx, commands, []string{"nc", "tap", "--listen", "127.0.0.1:0", "--to", b.Addr(), "--record", recorded, "--full"}, cli.World{Stdout: &shown, Stderr: &said, Now: time.Now})
	}()
	var addr string
	require.Eventually(t, func() bool {
		addr = regexp.MustCompile(`127\.0\.0\.1:\d+`).FindString(said.String())
		return addr != ""
	}, patience, time.Millisecond)
	c, err := client.Open(t.Context(), addr, client.User("root", "root's"))
	require.NoError(t, err)
	token, _, err := c.NewToken(t.Context(), "root", time.Time{})
	require.NoError(t, err)
	require.NoError(t, c.Close())
	c, err = client.Open(t.Context(), addr, client.Token(token))
	require.NoError(t, err)
	_, err = c.CreateTopic(t.Context(), "t", nil, true)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	stop()
	require.Equal(t, cli.ExitOK, <-done)

	capture := recorded + ".pcap"
	require.Equal(t, cli.ExitOK, run(t, "", "", "nc", "export", recorded, capture).code)
	for _, withPayloads := range []string{recorded, capture} {
		info, err := os.Stat(withPayloads)
		require.NoError(t, err)
		require.Equal(t, os.FileMode(0o600), info.Mode().Perm(), withPayloads)
	}
	bytes, err := os.ReadFile(recorded)
	require.NoError(t, err)
	decoded := run(t, b.Addr(), "", "nc", "decode", recorded)
	require.Equal(t, cli.ExitOK, decoded.code, decoded.stdout)
	hash := access.HashToken(token)
	for _, text := range []string{string(bytes), shown.String(), decoded.stdout} {
		for _, secret := range []string{token, token[:20], string(hash[:])} {
			require.NotContains(t, text, secret)
		}
		require.NotRegexp(t, `p=[A-Za-z0-9+/]{16}`, text, "the proof of SCRAM; p= alone occurs in checksums")
		require.Contains(t, text, "****")
	}
	require.Contains(t, decoded.stdout, "TOKEN_PUT")

	again := guarded(t)
	got := run(t, again.Addr(), "", append([]string{"nc", "replay", recorded, "--expect"}, root...)...)
	require.Equal(t, cli.ExitOK, got.code, got.stdout+got.stderr)
	got = run(t, again.Addr(), "", "nc", "replay", recorded)
	require.Equal(t, cli.ExitRuntime, got.code)
	require.Contains(t, got.stderr, "UNAUTHENTICATED")
}
