package docstest

import (
	"context"
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// notJSON says which commands print something else than JSON under -o json, and why.
var notJSON = map[string]string{
	"nc frame": "prints the bytes of frames, which other programs take",
}

// silent says which commands print nothing, and why.
var silent = map[string]string{
	"server": "runs until it is stopped; its log goes to stderr",
	"dev":    "as server",
	"nc tap": "shows what clients say, and none comes",

	"jobs flows": "lists open flows, which no command can start",
}

// exampleScript runs the examples of one command as they stand, or with -o json in front of each. What runs until
// it is stopped is stopped.
const exampleScript = `
millrace() {
  local form=()
  case "$* " in
    "nc frame "*|"backup "*" - "*|"consume "*" -f "*|"consume "*" -g "*|*" -o csv "*|*" --result-only "*) ;;
    *) [ -z "$JSON" ] || form=(-o json) ;;
  esac
  case "$* " in
    *--check-config*) ;;
    "server "*|"dev "*|"nc tap "*) timeout -s INT 0.4 millrace "${form[@]}" "$@" || test $? = 124; return ;;
  esac
  if [ "${#form[@]}" = 0 ]; then command millrace "$@"; else command millrace -o json "$@" | tee -a "$JSON"; fi
}
`

// TestEveryExampleWorks runs what help offers against a broker that asks who its clients are: as it stands, and with -o json, under which every
// command prints a JSON object a line.
func TestEveryExampleWorks(t *testing.T) {
	t.Parallel()
	forms := []string{"json"}
	if soak.Enabled() { // the same commands again, without -o json
		forms = append(forms, "text")
	}
	for _, form := range forms {
		for shard := range exampleShards {
			t.Run(fmt.Sprint(form, shard), func(t *testing.T) {
				t.Parallel()
				runExampleShard(t, form, shard)
			})
		}
	}
}

// exampleShards is the number of brokers over which the commands are spread, because many examples mostly wait.
const exampleShards = 3

func runExampleShard(t *testing.T, form string, shard int) {
	dir := t.TempDir()
	program, secret := filepath.Join(dir, "bin", "millrace"), filepath.Join(dir, "secret")
	build(t, program)
	require.NoError(t, os.WriteFile(secret, []byte("s3cret\n"), 0o600))
	out, err := exec.Command(program, "user", "add", "root", "--role", "admin", "--new-password", secret, "--data-dir", filepath.Join(dir, "data")).CombinedOutput()
	require.NoError(t, err, string(out))
	addr := startBroker(t, dir, "--auth", "on").Client
	c, err := client.Open(t.Context(), addr, client.UserFile("root", secret))
	require.NoError(t, err)
	defer func() { require.NoError(t, c.Close()) }()
	env := append(os.Environ(), "PATH="+filepath.Join(dir, "bin")+":"+os.Getenv("PATH"), "MILLRACE_ADDR="+addr, "MILLRACE_USER=root",
		"MILLRACE_PASSWORD_FILE="+secret, "XDG_CONFIG_HOME="+filepath.Join(dir, "config"))
	text, err := exec.Command(program, "examples", "-o", "json").Output()
	require.NoError(t, err)
	if shard == 0 {
		requireCompletion(t, program, addr, secret)
	}
	for i, line := range slices.Collect(strings.Lines(string(text))) {
		if i%exampleShards != shard {
			continue
		}
		var cmd struct{ Command, Prepare, Examples string }
		require.NoError(t, json.Unmarshal([]byte(line), &cmd))
		if !soak.Enabled() && cmd.Command == "bench idle" {
			continue // it takes 6 s
		}
		t.Run(cmd.Command, func(t *testing.T) {
			if strings.HasPrefix(cmd.Command, "transactions ") {
				openTransaction(t, c)
			}
			runExamples(t, dir, env, form, cmd.Command, cmd.Prepare, cmd.Examples)
		})
		for topic, err := range c.Topics(t.Context()) {
			require.NoError(t, err)
			require.NoError(t, c.DeleteTopic(t.Context(), topic.Name))
		}
		require.NoError(t, os.RemoveAll(filepath.Join(dir, "config")))
	}
}

// openTransaction leaves a transaction open until the test ends, which no command can do.
func openTransaction(t *testing.T, c *client.Client) {
	p, err := c.NewTransactionalProducer(t.Context(), "billing-1", client.TransactionTimeout(10*time.Minute))
	require.NoError(t, err)
	t.Cleanup(func() {
		_ = p.Close(context.Background()) // the example may have fenced it
	})
	tx, err := p.Begin(t.Context())
	require.NoError(t, err)
	_, err = tx.Send(t.Context(), client.Message{Topic: "orders", Value: []byte("order")})
	require.NoError(t, err)
}

// requireCompletion sees that a shell is told the names of topics of a broker that asks who its clients are, by the
// flags that stand on the line that is typed.
func requireCompletion(t *testing.T, program, addr, secret string) {
	// Without --timeout, the result would depend on how fast this machine hashes the password.
	login := []string{"-a", addr, "--user=root", "--password-file", secret, "--timeout=10s"}
	out, err := exec.Command(program, append([]string{"topics", "create", "orders.typed"}, login...)...).CombinedOutput()
	require.NoError(t, err, string(out))
	complete := func(login ...string) string {
		out, err := exec.Command(program, append(append([]string{"complete", "--"}, login...), "topics", "show", "ord")...).Output()
		require.NoError(t, err)
		return string(out)
	}
	require.Equal(t, "orders.typed\n", complete(login...))
	require.Empty(t, complete("-a", addr))
	out, err = exec.Command(program, append([]string{"topics", "rm", "orders.typed", "--yes"}, login...)...).CombinedOutput()
	require.NoError(t, err, string(out))
}

func runExamples(t *testing.T, dir string, env []string, form, name, prepare, examples string) {
	require.NotEmpty(t, examples, "%s has no example", name)
	name = strings.Replace(name, "subs ", "queues ", 1) // examples use the preferred name
	require.True(t, strings.HasPrefix(examples, "millrace "+name) || strings.Contains(examples, " millrace "+name), name)
	for line := range strings.Lines(examples) {
		require.Contains(t, line, " # ", "an example of %s says nothing", name)
	}
	printed := ""
	if form == "json" {
		printed = filepath.Join(dir, "printed.json")
		require.NoError(t, os.RemoveAll(printed))
		env = append(env, "JSON="+printed)
	} else {
		env = append(env, "JSON=")
	}
	cmd := exec.Command("bash", "-euo", "pipefail", "-c", prepare+"\n"+exampleScript+examples)
	cmd.Dir, cmd.Env = dir, append(env, "MILLRACE_LISTEN_CLIENT=127.0.0.1:0", "MILLRACE_LISTEN_HTTP=127.0.0.1:0")
	out, err := cmd.CombinedOutput()
	require.NoError(t, err, "%s:\n%s\n%s\nprinted:\n%s", name, prepare, examples, out)
	if form != "json" || notJSON[name] != "" {
		return
	}
	text, err := os.ReadFile(printed)
	if silent[name] == "" {
		require.NoError(t, err, "%s printed nothing: %s", name, out)
		require.NotEmpty(t, text, "%s prints nothing with -o json", name)
	}
	for line := range strings.Lines(string(text)) {
		var object map[string]any
		require.NoError(t, json.Unmarshal([]byte(line), &object), "%s prints with -o json: %s", name, line)
	}
}
