package operate_test

import (
	"bytes"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/operate"
)

func TestContextsAreAddedUsedShownAndRemoved(t *testing.T) {
	home := t.TempDir()
	t.Chdir(home)
	table := []cli.Command{operate.AddContext, operate.UseContext, operate.ListContexts, operate.ShowContext, operate.RemoveContext}
	run := func(want cli.ExitCode, line string, env ...string) string {
		t.Helper()
		var stdout, stderr bytes.Buffer
		code := cli.Run(t.Context(), table, append([]string{"context"}, strings.Fields(line)...), cli.World{
			Env: append(env, "XDG_CONFIG_HOME="+home), Stdin: strings.NewReader(""), Stdout: &stdout, Stderr: &stderr, Now: time.Now})
		require.Equal(t, want, code, "%s: %s", line, stderr.String())
		return stdout.String() + stderr.String()
	}
	require.Contains(t, run(cli.ExitUsage, "add dev", "MILLRACE_ADDR=e:1"), "--addr HOST:PORT is required")
	require.Contains(t, run(cli.ExitOK, "add dev -a d:1 -o json"), `{"context":"dev","current":true,"addr":"d:1"}`)
	token := filepath.Join(home, "tok")
	require.Contains(t, run(cli.ExitOK, "add prod --addr p:1 --token-file tok --tls-ca system -o json", "MILLRACE_USER=eve"),
		`{"context":"prod","current":false,"addr":"p:1","token_file":"`+token+`","tls_ca":"system"}`)
	require.Contains(t, run(cli.ExitUsage, "add both --addr p:1 --token-file tok --user u"), "cannot be used with")
	require.Contains(t, run(cli.ExitUsage, "add half --addr p:1 --password-file p"), "requires --user")
	require.Contains(t, run(cli.ExitUsage, "add ../x --addr p:1"), "invalid context name")
	require.Contains(t, run(cli.ExitRuntime, "add prod --addr q:1"), "--replace")
	require.Contains(t, run(cli.ExitNotFound, "use prdo"), "did you mean prod?")
	require.Contains(t, run(cli.ExitNotFound, "use -"), "no context was in use before")
	require.Contains(t, run(cli.ExitOK, "use prod", "MILLRACE_ADDR=e:1"), "MILLRACE_ADDR=e:1 is set")
	require.Contains(t, run(cli.ExitOK, "show --origin -o csv"), "addr,p:1,context prod\n")
	require.Contains(t, run(cli.ExitOK, "show --origin -o csv --context dev"), "addr,d:1,context dev\n")
	require.Contains(t, run(cli.ExitOK, "show --origin -o csv", "MILLRACE_ADDR=e:1"), "addr,e:1,environment\n")
	require.Contains(t, run(cli.ExitOK, "show dev -o json"), `"addr":"d:1"`)
	run(cli.ExitOK, "use -")
	run(cli.ExitOK, "rm dev")
	require.Equal(t, "context,current,addr,user,password_file,token_file,tls_ca,tls_cert,tls_key\nprod,false,p:1,,,"+token+",system,,\n", run(cli.ExitOK, "ls -o csv"))
	require.Contains(t, run(cli.ExitOK, "show --origin -o csv"), "addr,127.0.0.1:7654,default\n")
	info, err := os.Stat(filepath.Join(home, "millrace", "contexts.json"))
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
}
