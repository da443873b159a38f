//go:build clients

package compat

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

// listers print the listings of the clients in the current directory.
var listers = map[string]string{
	"python.txt":     `PYTHONPATH=client/python "$PYTHON" -B "$ROOT/test/compat/testdata/clients/list_python.py"`,
	"typescript.txt": `"$NODE" "$ROOT/test/compat/testdata/clients/list-typescript.mjs" client/typescript`,
}

// shell runs a script in dir with the tools of .ci/tools sdk, and returns its output.
func shell(t *testing.T, dir, script string, env ...string) string {
	t.Helper()
	top, err := filepath.Abs(root)
	require.NoError(t, err)
	cmd := exec.Command("bash", "-eo", "pipefail", "-c", script)
	cmd.Dir = dir
	cmd.Env = append(env, "ROOT="+top, "PATH="+os.Getenv("PATH"), "NODE="+system.Tool(t, "node"),
		"PYTHON="+system.Tool(t, top+"/bin/tools/.python/bin/python3"))
	p := system.Start(t, cmd)
	require.Zero(t, p.Wait(t), "%s\n%s%s", script, &p.Stdout, &p.Stderr)
	return p.Stdout.String()
}

// checkOutClients returns a directory with the clients of a release.
func checkOutClients(t *testing.T, r Release) string {
	if exec.Command("git", "cat-file", "-e", r.Commit).Run() != nil {
		t.Skip("needs the git history")
	}
	dir := t.TempDir()
	shell(t, dir, `git -C "$ROOT" archive `+r.Commit+` client/python client/typescript | tar -x`)
	return dir
}

func TestSDKNamesAndDefaultsOfTheReleaseAreKept(t *testing.T) {
	for name, script := range listers {
		requireKept(t, name, Parse(shell(t, root, script)))
	}
}

func TestSDKGateFailsOnChangesButNotOnAdditions(t *testing.T) {
	dir := checkOutClients(t, releasesSince("0.9.0")[0]) // the edits below depend on its source
	release := map[string]Listing{}
	for name, script := range listers {
		release[name] = Parse(shell(t, dir, script))
	}
	shell(t, dir, `
cd client/python/millrace
sed -i '/"Release",/d' __init__.py
sed -i 's/extend_for: Duration = 600/extend_for: Duration = 60/; s/limit: int = 100$/&, needed: int/; s/create: bool = True,/& added: int = 0,/' _client.py
sed -i 's/^Duration = /&bytes | /' _durations.py
mv _types.py _moved.py
sed -i 's/from \._types/from ._moved/' *.py
cd ../../typescript/src
sed -i 's/drainTimeoutMs = 30_000/drainTimeoutMs = 3_000/; s/concurrency?: number;/concurrency?: number | string; added?: number;/' worker.ts
sed -i 's/deadLetter?: string;/& needed: string;/; s/ | .skip.;/;/' client.ts
mv message.ts moved.ts
sed -i 's/message\.js/moved.js/' *.ts`)
	for name, want := range map[string]string{
		"python.txt": `Client.follow requires (topic)
Client.work(extend_for) defaults to 600
Client.work_many(extend_for) defaults to 600
Release is a BaseException
Release is a Exception
Release is a object
exports Release`,
		"typescript.txt": `Client().ensureQueue(3) requires {revision}
Client().ensureQueue(3) requires {}
Client().ensureSchedule(3).missed: "skip"
ScheduleOptions.missed: "skip"
option drainTimeoutMs defaults to 30000`,
	} {
		require.Equal(t, want, strings.Join(Missing(release[name], Parse(shell(t, dir, listers[name]))), "\n"))
	}
}

// The worker has today's client, and so has the program that reads the stored handles.
func TestSDKRunsTheStoredTasksOfTheRelease(t *testing.T) {
	runStoredTasks(t, "0.5.0", "tasks", "stored_tasks.py", "done 5\nready 25\nfailed dead\ncancelled cancelled\n")
	runStoredTasks(t, "0.6.0", "task-flows", "stored_flows.py", "letters 5000 5000\n")
}

func runStoredTasks(t *testing.T, since, archive, program, want string) {
	for _, r := range releasesSince(since) {
		t.Run(r.Version+"/"+archive, func(t *testing.T) {
			dir := unpack(t, r.Version+"/"+archive)
			broker, err := launch(system.Binary(t), dir, append(apiFlags, "--auth", "off")...)
			require.NoError(t, err)
			defer func() { require.NoError(t, broker.stop()) }()
			got := shell(t, dir, `
export PYTHONPATH="$ROOT/client/python"
cp "$ROOT/test/compat/testdata/clients/$PROGRAM" shop.py
"$PYTHON" -B -m millrace shop --threads >&2 &
trap 'kill $!; wait' EXIT
"$PYTHON" -B shop.py report`, "PROGRAM="+program, "MILLRACE_URL=http://"+broker.API)
			require.Equal(t, want, got)
		})
	}
}

// releasedTests run the tests of a client. Inside its package, the name millrace-client refers to the package itself.
var releasedTests = map[string]string{
	"python": `PYTHONPATH=client/python exec "$PYTHON" client/python/tests/test_client.py`,
	"typescript": `cd client/typescript
ln -s "$ROOT/client/typescript/node_modules" .
npm run prepack
node_modules/.bin/tsc --ignoreConfig --noCheck --module nodenext test/client.test.ts
exec "$NODE" test/client.test.js`,
}

// outdatedTests are the tests of the released clients that expect a default which the changelog replaces.
var outdatedTests = []string{
	// A callback does not run after a dead part, unless it allows that.
	"test_the_worker_command",
	// The jobs that a new filter excludes become dead letters.
	"test_a_new_filter_applies_to_the_backlog",
	"a new filter is applied to the backlog, and a handler sees the header that it has read",
	// A job cannot raise a limit on attempts that its queue names.
	"test_attempts_of_a_task",
}

// skipOutdatedTests disables those tests in the checked-out clients.
func skipOutdatedTests(t *testing.T, dir string) {
	for _, name := range outdatedTests {
		shell(t, dir, `
grep -qF "$NAME" client/python/tests/*.py client/typescript/test/*.ts
sed -i "s/def $NAME(/def outdated_$NAME(/" client/python/tests/*.py
sed -i "s/test('$NAME'/test.skip('$NAME'/" client/typescript/test/*.ts`, "NAME="+name)
	}
}

func TestSDKsOfTheReleasePassTheirTestsOnTodaysBroker(t *testing.T) {
	binary := system.Binary(t)
	for language, script := range releasedTests {
		t.Run(language, func(t *testing.T) {
			t.Parallel() // they mostly wait
			dir := checkOutClients(t, newest)
			skipOutdatedTests(t, dir)
			broker, err := startServer(binary, dir, apiFlags...)
			require.NoError(t, err)
			defer func() { require.NoError(t, broker.stop()) }()
			token, err := run(binary, dir, adminEnv(broker.Client), "", "user", "token", "admin", "-q")
			require.NoError(t, err)
			require.Zero(t, token.exit, token.stderr)
			shell(t, dir, script, "MILLRACE_URL=http://"+broker.API, "MILLRACE_TOKEN="+token.stdout)
		})
	}
}
