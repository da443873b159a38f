//go:build clients

package behavior

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/postgres"
	"github.com/millrace-mq/millrace/test/testenv/soak"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// sdk is a client's package, installed outside the checkout beside copies of the programs that use it.
type sdk struct {
	name, dir, interpreter string
	mailer, driver, tests  string   // programs in dir
	source                 string   // of the mailer, in the checkout
	handlers               []string // the kinds that the driver knows
}

func (k sdk) command(env []string, args ...string) *exec.Cmd {
	cmd := exec.Command(k.interpreter, args...)
	cmd.Dir, cmd.Env = k.dir, env
	return cmd
}

// install builds the packages as a release does. httptools comes from the environment of .ci/tools.
const install = `
VERSION=1.2.3-rc.1 "$ROOT/deploy/release/packages.sh" .
"$PYTHON" -m venv --without-pip venv
"$PYTHON" -c 'import sysconfig; print(sysconfig.get_path("purelib"))' > "$(echo venv/lib/*/site-packages)/tools.pth"
venv/bin/python3 -m pip install --no-index --disable-pip-version-check millrace_client-1.2.3rc1-py3-none-any.whl
cp "$ROOT"/client/python/{examples,tests}/*.py .
cp -r "$ROOT"/client/typescript/{examples,test} .
echo '{"type": "module"}' > package.json
npm install --offline --no-audit --no-fund ./millrace-client-1.2.3-rc.1.tgz
tools="$ROOT/client/typescript/node_modules"
ln -s "$tools"/{@opentelemetry,@types,pg} node_modules
"$tools/.bin/tsc" --strict --skipLibCheck --module nodenext --lib es2025 --typeRoots "$tools/@types" --types node {examples,test}/*.ts
`

func installSDKs(t *testing.T) []sdk {
	root, err := filepath.Abs("../../..")
	require.NoError(t, err)
	dir, node := t.TempDir(), system.Tool(t, "node")
	cmd := exec.Command("bash", "-ec", install)
	cmd.Dir, cmd.Env = dir, []string{"ROOT=" + root, "PYTHON=" + system.Tool(t, root+"/bin/tools/.python/bin/python3")}
	output(t, cmd)
	return []sdk{
		{"python", dir, dir + "/venv/bin/python3", "mailer.py", "driver.py", "test_client.py", root + "/client/python/examples/mailer.py", []string{"plain", "async"}},
		{"typescript", dir, node, "examples/mailer.js", "test/driver.js", "test/client.test.js", root + "/client/typescript/examples/mailer.ts", []string{"async"}},
	}
}

func TestSDK(t *testing.T) {
	sdks := installSDKs(t)
	t.Run("environment", func(t *testing.T) { testPreparedEnvironment(t, sdks) })
	// The first group keeps the processors busy, which would delay the jobs of the second.
	t.Run("programs", func(t *testing.T) {
		for _, k := range sdks {
			t.Run(k.name+"/mailer", k.testMailer)
			t.Run(k.name+"/own", k.testOwn)
			if k.name == "typescript" { // Python's outbox is tested with its tasks
				t.Run(k.name+"/outbox", k.testOutbox)
			}
		}
	})
	t.Run("behavior", func(t *testing.T) {
		for i, k := range sdks {
			k.testBehavior(t, i)
		}
	})
}

func (k sdk) startDriver(t *testing.T, handler string) (in Interface, pid int) {
	p := system.Start(t, k.command(nil, k.driver, handler))
	system.Await(t, "the driver's port", func() bool { return p.Exited() || strings.HasSuffix(p.Stdout.String(), "\n") })
	t.Cleanup(func() {
		if t.Failed() {
			t.Logf("%s:\n%s", p.Cmd, &p.Stderr)
		}
	})
	return sdkDriver("127.0.0.1:" + strings.TrimSpace(p.Stdout.String())).asInterface(), p.Cmd.Process.Pid
}

// testBehavior runs each case once, taking the layouts and the kinds of handler in turn. TEST_SOAK runs them all.
func (k sdk) testBehavior(t *testing.T, firstLayout int) {
	layouts := []layout{{3, 4}, {1, 4}, {1, 1}}
	for h, handler := range k.handlers {
		in, _ := k.startDriver(t, handler)
		in.checkManual(t)
		for i, c := range slices.Concat(in.cases(), faultCases, batchCases, flowFaultCases) {
			for j, l := range layouts {
				if !soak.Enabled() && (i%len(k.handlers) != h || (firstLayout+i)%len(layouts) != j) {
					continue
				}
				t.Run(fmt.Sprintf("%s/%s/%s,nodes=%d,partitions=%d", k.name, c.name, handler, l.nodes, l.partitions), func(t *testing.T) {
					c.skipIfLacking(t, in)
					t.Parallel()
					c.run(newRealScene(t, in, l, system.Binary(t)))
				})
			}
		}
	}
}

// testOwn runs the tests that are written in the client's language.
func (k sdk) testOwn(t *testing.T) {
	t.Parallel()
	binary, data := system.Binary(t), t.TempDir()
	output(t, exec.Command(binary, "user", "add", "root", "--role", "admin", "--data-dir", data))
	token := output(t, exec.Command(binary, "user", "token", "root", "--data-dir", data))
	output(t, exec.Command(binary, "user", "add", "caller", "--role", "producer", "--data-dir", data))
	output(t, exec.Command(binary, "acl", "add", "caller", "describe", "group:q", "--data-dir", data))
	callerToken := output(t, exec.Command(binary, "user", "token", "caller", "--data-dir", data))
	server := system.Serve(t, binary, "server", "--data-dir", data, "--auth", "on", "--listen", anyPort, "--api", anyPort, "--http", "off")
	p := system.Start(t, k.command([]string{"MILLRACE_URL=http://" + server.API, "MILLRACE_TOKEN=" + token, "CALLER_TOKEN=" + callerToken}, k.tests))
	select { // a whole suite needs longer than Wait allows one program
	case <-p.Done():
	case <-time.After(2 * system.Patience):
	}
	require.Zero(t, p.Wait(t), "%s%s", &p.Stdout, &p.Stderr)
}

// testOutbox gives the tests of the outbox a broker, a database and the relay's program.
func (k sdk) testOutbox(t *testing.T) {
	t.Parallel()
	broker := system.Dev(t, "--http", "off")
	database := postgres.Start(t, "listen_addresses=", "fsync=off")
	database.AwaitReady(t)
	env := []string{"MILLRACE_URL=http://" + broker.API, "MILLRACE_ADDR=" + broker.Client, "GATEWAY=" + system.Gateway(t),
		"PGHOST=" + database.Dir, "PGUSER=postgres"}
	output(t, k.command(env, "test/outbox.test.js"))
}

// testMailer kills the leader, which all programs use, and then a worker that holds a job.
func (k sdk) testMailer(t *testing.T) {
	t.Parallel()
	source, err := os.ReadFile(k.source)
	require.NoError(t, err)
	require.LessOrEqual(t, strings.Count(string(source), "\n"), 20)
	readme, err := os.ReadFile(filepath.Join(k.source, "../../README.md"))
	require.NoError(t, err)
	require.Contains(t, string(readme), string(source))

	const jobs, topic, queue = 1000, "emails", "mailer"
	s := newRealScene(t, Interface{}, layout{3, 1}, system.Binary(t))
	_, err = s.admin.EnsureTopic(t.Context(), topic)
	s.ok(err)
	leader := s.brokers.(*processes).leaders(topic)[0]
	others := slices.DeleteFunc(s.at.Addrs, func(addr string) bool { return addr == leader.API })
	env := []string{"MILLRACE_URL=" + strings.Join(Endpoint{Addrs: append([]string{leader.API}, others...)}.urls(), ",")}
	var addresses []string
	for i := range jobs {
		addresses = append(addresses, fmt.Sprintf("user%d@example.com", i))
	}
	count := func() counts {
		info, err := s.admin.DescribeSubscription(t.Context(), topic, queue)
		s.ok(err)
		return info.Counts
	}
	first := system.Start(t, k.command(env, k.mailer))
	send := func(to []string) *system.Process {
		return system.Start(t, k.command(env, append([]string{k.mailer}, to...)...))
	}
	early := send(addresses[:jobs/2])
	awaitMails := func(n int) {
		system.Await(t, fmt.Sprint(n, " mails"), func() bool {
			require.False(t, first.Exited() || early.Exited() && early.Wait(t) != 0, "%s%s", &first.Stderr, &early.Stderr)
			return strings.Count(first.Stdout.String(), "\n") >= n
		})
	}
	awaitMails(jobs / 10)
	leader.Kill()
	awaitMails(jobs / 4)
	first.Signal(t, syscall.SIGSTOP) // so that jobs are left however late this test is
	late := send(addresses[jobs/2:])
	system.Await(t, "the worker to be caught with a job", func() bool {
		first.Signal(t, syscall.SIGCONT)
		s.sleep(system.Poll)
		first.Signal(t, syscall.SIGSTOP)
		s.sleep(moment) // for acks that are on their way
		return count().Leased > 0
	})
	first.Kill()
	second := system.Start(t, k.command(env, k.mailer))

	for _, sender := range []*system.Process{early, late} {
		require.Zero(t, sender.Wait(t), "%s", &sender.Stderr)
		require.Equal(t, strings.Repeat("sent\n", jobs/2), sender.Stdout.String())
	}
	second.Stop(t)
	require.Equal(t, counts{Accepted: jobs, Acked: jobs}, count())
	mails := first.Stdout.String() + second.Stdout.String()
	for _, to := range addresses {
		require.Contains(t, mails, "sending mail to "+to)
	}
	t.Logf("%d jobs ran %d times", jobs, strings.Count(mails, "sending"))
}
