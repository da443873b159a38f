package cli

import (
	"context"
	"flag"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// whereCommand prints the connection settings that are not empty.
var whereCommand = Command{Name: "where", Summary: "Where", Setup: func(*flag.FlagSet) RunFunc {
	return func(_ context.Context, c *Call) error {
		var parts []string
		for _, s := range c.Settings() {
			if s.Value != "" {
				parts = append(parts, s.Name+"="+s.Value+"("+s.Origin+")")
			}
		}
		_, err := c.Stdout.Write([]byte(strings.Join(parts, " ") + " as " + c.login.user + c.login.token + " at " + c.Addr))
		return err
	}
}}

func TestConnectionSettingPrecedence(t *testing.T) {
	home := t.TempDir()
	path := filepath.Join(home, "millrace", "contexts.json")
	book := &ContextBook{Current: "prod", Contexts: map[string]NamedContext{
		"prod": {Addr: "prod:1", User: "ann", PasswordFile: "/pw", TLSCA: "/ca"},
		"tok":  {Addr: "tok:1", TokenFile: "/tok"},
	}}
	require.NoError(t, book.Write(path))
	const ann = " user=ann(context prod) password-file=/pw(context prod) tls-ca=/ca(context prod)"
	for _, test := range []struct{ env, line, want string }{
		{"", "", "addr=prod:1(context prod)" + ann},
		{"", "--addr h:1", "addr=h:1(flag)"},
		{"", "-a h:1", "addr=h:1(flag)"},
		{"MILLRACE_ADDR=e:1", "", "addr=e:1(environment)"},
		{"MILLRACE_ADDR=e:1", "-a h:1", "addr=h:1(flag)"},
		{"MILLRACE_ADDR=e:1", "--context prod", "addr=prod:1(context prod)" + ann},
		{"MILLRACE_TOKEN_FILE=/e MILLRACE_ADDR=e:1", "--context tok", "addr=tok:1(context tok) token-file=/tok(context tok)"},
		{"", "--context prod --addr h:1", "addr=h:1(flag)" + ann},
		{"MILLRACE_CONTEXT=tok", "", "addr=tok:1(context tok) token-file=/tok(context tok)"},
		{"MILLRACE_CONTEXT=tok MILLRACE_ADDR=e:1", "", "addr=e:1(environment)"},
		{"", "--token-file /t", "addr=prod:1(context prod) token-file=/t(flag) tls-ca=/ca(context prod)"},
		{"", "--user bob", "addr=prod:1(context prod) user=bob(flag) tls-ca=/ca(context prod)"},
		{"MILLRACE_TOKEN_FILE=/e MILLRACE_PASSWORD_FILE=/p MILLRACE_ADDR=e:1", "--user bob", "addr=e:1(environment) user=bob(flag) password-file=/p(environment)"},
		{"MILLRACE_USER=eve MILLRACE_ADDR=e:1", "--token-file /t", "addr=e:1(environment) token-file=/t(flag)"},
	} {
		env := append(strings.Fields(test.env), "XDG_CONFIG_HOME="+home)
		got := runLine([]Command{whereCommand}, env, append(strings.Fields(test.line), "where")...)
		require.Equal(t, ExitOK, got.code, got.stderr)
		settings, used, _ := strings.Cut(got.stdout, " as ")
		require.Equal(t, test.want, settings, "%s %s", test.env, test.line)
		who, addr, _ := strings.Cut(used, " at ")
		require.Contains(t, settings, "addr="+addr+"(")
		require.True(t, who == "" || strings.Contains(settings, "user="+who) || strings.Contains(settings, "token-file="+who), got.stdout)
	}
	got := runLine([]Command{whereCommand}, []string{"XDG_CONFIG_HOME=" + home}, "where", "--context", "prdo")
	require.Equal(t, ExitNotFound, got.code)
	require.Contains(t, got.stderr, `no context "prdo"; did you mean prod?`)
	require.NoError(t, os.Chmod(path, 0o644))
	got = runLine([]Command{whereCommand}, []string{"XDG_CONFIG_HOME=" + home}, "where")
	require.Equal(t, ExitConfig, got.code)
	require.Contains(t, got.stderr, "chmod 600")
}
