package access

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/sealed"
)

var table = []cli.Command{UserAdd, UserSet, UserPasswd, UserToken, UserLs, UserRm, ACLAdd, ACLRm, ACLLs, ACLCheck, ACLRevoke}

// run runs a command line against a data directory.
func run(dir, stdin string, args ...string) (code cli.ExitCode, stdout, stderr string) {
	var out, errs bytes.Buffer
	code = cli.Run(context.Background(), table, append(args, "--data-dir", dir), cli.World{Stdin: strings.NewReader(stdin), Stdout: &out, Stderr: &errs,
		Now: func() time.Time { return time.Unix(1_800_000_000, 0) }})
	return code, out.String(), errs.String()
}

func TestUsersAreKeptInADataDirectory(t *testing.T) {
	dir := t.TempDir()
	code, out, errs := run(dir, "s3cret\nmore", "user", "add", "app", "--role", "producer,consumer", "--new-password", "-", "--bytes", "1MiB", "--topics", "5")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t, "app  roles producer,consumer  at most 1048576 B/s  at most 5 topics\n", out)
	code, out, _ = run(dir, "", "user", "set", "app", "--connections", "3", "-o", "json")
	require.Equal(t, cli.ExitOK, code)
	require.JSONEq(t, `{"user":"app","roles":"producer,consumer","password":true,"tokens":"","quotas":{"Bytes":1048576,"Messages":0,"Connections":3,"Topics":5},"changed":"2027-01-15T08:00:00Z"}`, out)
	code, out, _ = run(dir, "", "user", "token", "app", "--expires", "1h")
	require.Equal(t, cli.ExitOK, code)
	require.NoError(t, access.CheckToken(strings.TrimSpace(out)))
	id := access.TokenID(out)
	_, out, _ = run(dir, "", "user", "ls")
	require.Contains(t, out, id+" to 2027-01-15T09:00:00Z")
	code, _, _ = run(dir, "", "user", "token", "app", "--revoke", id)
	require.Equal(t, cli.ExitOK, code)
	code, _, _ = run(dir, "", "user", "token", "app", "--revoke", id)
	require.Equal(t, cli.ExitNotFound, code)
	code, out, _ = run(dir, "", "user", "passwd", "app", "none", "-o", "json")
	require.Equal(t, cli.ExitOK, code)
	require.Contains(t, out, `"password":false`)
	code, _, errs = run(dir, "other", "user", "rm", "app")
	require.Equal(t, cli.ExitRuntime, code)
	require.Contains(t, errs, `the answer was "other", not "app"`)
	code, out, errs = run(dir, "", "user", "rm", "app", "--dry-run")
	require.Equal(t, cli.ExitOK, code)
	require.Equal(t, "would remove app\n", out)
	require.Contains(t, errs, "schedules of app would stop")
	code, _, _ = run(dir, "app\n", "user", "rm", "app")
	require.Equal(t, cli.ExitOK, code)
	_, out, _ = run(dir, "", "user", "ls", "-o", "json")
	require.Empty(t, out)
}

func TestRulesRoundTripThroughOutput(t *testing.T) {
	dir := t.TempDir()
	for _, c := range [][]string{{"app", "read", "topic:orders"}, {"app", "all", "topic:orders.*"}, {"role:consumer", "read,describe", "group:*"}, {"everyone", "describe", "cluster"}, {"app", "read", "topic:*.log?"}} {
		code, _, errs := run(dir, "", append([]string{"acl", "add"}, c...)...)
		require.Equal(t, cli.ExitOK, code, errs)
		_, out, _ := run(dir, "", "acl", "ls", "-o", "csv")
		lines := strings.Split(strings.TrimSpace(out), "\n")
		want := strings.Join([]string{"allow", c[0], c[1], c[2]}, ",")
		if strings.Contains(c[1], ",") {
			want = "allow," + c[0] + `,"` + c[1] + `",` + c[2]
		}
		require.Equal(t, want, lines[len(lines)-1])
	}
	for _, line := range []string{"acl add app read orders", "acl add app read topic:", "acl add app reed topic:x", "acl add role:root read topic:x", "acl add * read topic:x", "acl check app read,write topic:x",
		"acl check app read topic:x*", "user add app --role root", "user add app --connections 5G"} {
		code, _, errs := run(dir, "", strings.Fields(line)...)
		require.Equal(t, cli.ExitUsage, code, "%s: %s", line, errs)
	}
	code, _, _ := run(dir, "", "acl", "rm", "app", "topic:orders.*", "--deny")
	require.Equal(t, cli.ExitNotFound, code)
	code, _, _ = run(dir, "", "acl", "rm", "app", "topic:orders.*")
	require.Equal(t, cli.ExitOK, code)
	code, _, _ = run(dir, "", "acl", "check", "nobody", "read", "topic:x")
	require.Equal(t, cli.ExitNotFound, code)
	_, _, errs := run(dir, "x", "user", "add", "app", "--new-password", "-", "--role", "consumer")
	require.Contains(t, errs, "An existing rule applies")
	code, out, _ := run(dir, "", "acl", "check", "app", "read", "topic:x", "-o", "json")
	require.Equal(t, cli.ExitOK, code)
	require.JSONEq(t, `{"allowed":true,"reason":"the roles consumer allow it"}`, out)
}

func TestExposedPasswordFileIsReported(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "password")
	require.NoError(t, os.WriteFile(file, []byte("s3cret"), 0o600))
	require.NoError(t, os.Chmod(file, 0o644))
	code, _, errs := run(dir, "", "user", "add", "app", "--new-password", file)
	require.Equal(t, cli.ExitOK, code)
	require.Contains(t, errs, "others can read "+file)
	code, _, errs = run(dir, "", "user", "add", "other", "--new-password", os.DevNull)
	require.Equal(t, cli.ExitRuntime, code)
	require.Contains(t, errs, "password is empty")
	code, _, _ = run(dir, "", "user", "add", "other", "--new-password", filepath.Join(dir, "missing"))
	require.NotEqual(t, cli.ExitOK, code)
}

func TestOnlyRootMayShareAPasswordFileWithItsGroup(t *testing.T) {
	dir := t.TempDir()
	file := filepath.Join(dir, "password")
	require.NoError(t, os.WriteFile(file, []byte("s3cret"), 0o600))
	warningAt := func(mode os.FileMode, user string) string {
		require.NoError(t, os.Chmod(file, mode))
		code, _, errs := run(dir, "", "user", "add", user, "--new-password", file)
		require.Equal(t, cli.ExitOK, code)
		return errs
	}
	if os.Geteuid() == 0 {
		require.NotContains(t, warningAt(0o640, "a"), "others can read")
		require.Contains(t, warningAt(0o644, "b"), "chmod 640 "+file)
		require.NoError(t, os.Chown(file, 1, 1))
	}
	require.Contains(t, warningAt(0o640, "c"), "chmod 600 "+file)
}

func TestOnlyAChangeRaisesAnOldDataDirectory(t *testing.T) {
	dir := t.TempDir()
	old := sealed.Encode(nodefile.Kind, 1, []byte(`{"id":1}`))
	require.NoError(t, os.WriteFile(filepath.Join(dir, "NODE"), old, 0o600))
	stored := func(name string) string {
		content, err := os.ReadFile(filepath.Join(dir, name))
		require.NoError(t, err)
		return string(content)
	}
	code, _, errs := run(dir, "", "user", "ls")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Equal(t, string(old), stored("NODE"))

	code, _, errs = run(dir, "s3cret", "user", "add", "app", "--new-password", "-")
	require.Equal(t, cli.ExitOK, code, errs)
	require.Contains(t, stored("NODE"), "millrace node 9 ")
	require.Contains(t, stored("NODE.prev"), "millrace node 9 ")
	require.Contains(t, stored("ACCESS"), "sha512")
	for rights, resource := range map[string]string{"kafka:read": "topic:t", "write": "certificate:ann"} {
		code, _, errs = run(dir, "", "acl", "add", "app", rights, resource)
		require.Equal(t, cli.ExitOK, code, errs)
	}
}

func TestNewDataDirectoryAcceptsEveryRule(t *testing.T) {
	for _, resource := range []string{"transaction:t", "certificate:ann"} {
		code, _, errs := run(t.TempDir(), "", "acl", "add", "everyone", "write", resource)
		require.Equal(t, cli.ExitOK, code, errs)
	}
}
