package docstest

import (
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const tutorial = "docs/applications/tutorial.md"

var (
	// tutorialBlock matches a fence: its language, the terminal unless it is the first, and its text.
	tutorialBlock = regexp.MustCompile("(?s)```(\\w+) ?([^\n]*)\n(.*?)```")
	// query matches the commands that a reader repeats until the broker has caught up.
	query = regexp.MustCompile(`^millrace (dlq ls|trace|cluster status) .*\n$`)
	// languageSection matches the steps for one language, which end with the command that starts its worker.
	languageSection = regexp.MustCompile("(?s)### (Python|JavaScript|Go)\n.*?```sh terminal 3\n.*?```")
	workerFiles     = map[string]string{"go": "main.go", "python": "worker.py", "js": "worker.mjs"}
)

func TestTutorial(t *testing.T) {
	system.Test(t)
	t.Parallel()
	newReader(t).follow(tutorialIn(t, "Go"))
}

// tutorialIn returns the tutorial without the steps for other languages.
func tutorialIn(t *testing.T, language string) string {
	return languageSection.ReplaceAllStringFunc(documents(t)[tutorial], func(section string) string {
		if strings.HasPrefix(section, "### "+language) {
			return section
		}
		return ""
	})
}

func newReader(t *testing.T) *reader {
	r := &reader{t: t, dir: t.TempDir(), terminals: map[string]*system.Process{}}
	require.NoError(t, os.Symlink(absolutePath(t, "."), filepath.Join(r.dir, "millrace")))
	r.run(`export GOBIN="$PWD/bin" PATH="$PWD/bin:$PATH" GOSUMDB=off GOFLAGS="${GOFLAGS-} -buildvcs=false"`)
	return r
}

// follow runs each sh block of the tutorial, saves the worker, and expects the output in each text block. It differs
// from a person only in using free ports, and in looking up the leader's PID.
func (r *reader) follow(page string) {
	t := r.t
	var script, printed, worker string
	for _, m := range tutorialBlock.FindAllStringSubmatch(page, -1) {
		switch language, terminal, text := m[1], m[2], m[3]; {
		case workerFiles[language] != "":
			r.run("cat > " + workerFiles[language] + " <<'END'\n" + text + "END")
		case language == "sh" && terminal == "terminal 3":
			if worker == "" {
				worker = text
			} else { // the block prepares a restart
				r.run(r.localize(text, ""))
			}
			r.start(terminal, worker)
		case language == "sh" && terminal != "":
			r.start(terminal, text)
		case language == "sh":
			script = r.localize(text, printed)
			printed = r.run(script)
		case terminal != "":
			r.expect(text, r.terminals[terminal].Stdout.String)
		case query.MatchString(script):
			r.expect(text, func() string { printed = r.run(script); return printed })
		default:
			require.Regexp(t, outputPattern(text), printed, script)
		}
	}
	require.Len(t, r.nodes, 3)
	require.Contains(t, r.terminals["terminal 2"].Stderr.String(), "has exited (signal: killed)")
	r.interruptAll()
}

// reader has the terminals of someone who follows the tutorial.
type reader struct {
	t         *testing.T
	dir       string
	terminals map[string]*system.Process // what runs in the other terminals
	nodes     []system.Ports
}

// shell returns a shell with the directory and the environment that the last script left.
func (r *reader) shell(ctx context.Context, script string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", `state="$PWD/state"; [ ! -f "$state" ] || . "$state"`+"\n"+script)
	cmd.Dir = r.dir
	return cmd
}

// run runs a script in the first terminal.
func (r *reader) run(script string) string {
	out, err := bounded(r.t, func(ctx context.Context) *exec.Cmd {
		return r.shell(ctx, script+"\n"+`{ printf 'cd %q\n' "$PWD"; export -p; } > "$state"`)
	})
	require.NoError(r.t, err, "%s\nprinted:\n%s", script, out)
	return string(out)
}

// start starts a command in another terminal. A new broker replaces all that runs.
func (r *reader) start(terminal, command string) {
	command = "exec " + strings.TrimSpace(command)
	if !strings.Contains(command, "millrace dev") {
		r.terminals[terminal] = system.Start(r.t, r.shell(context.Background(), command))
		return
	}
	r.interruptAll()
	file := filepath.Join(r.dir, "ports")
	p := system.Start(r.t, r.shell(context.Background(), fmt.Sprintf("TMPDIR='%s' %s --listen 127.0.0.1:0 --http off --port-file '%s'", r.dir, command, file)))
	r.terminals[terminal] = p
	var ports system.Ports
	require.True(r.t, p.ReadPorts(r.t, file, &ports), "%s", &p.Stderr)
	if r.nodes = ports.Nodes; r.nodes != nil {
		ports = r.nodes[0]
	}
	r.run("export MILLRACE_ADDR=" + ports.Client + " MILLRACE_URL=http://" + ports.API) // in place of the default addresses
}

// interruptAll presses Ctrl-C for the worker and then for the broker.
func (r *reader) interruptAll() {
	for _, terminal := range []string{"terminal 3", "terminal 2"} {
		if p := r.terminals[terminal]; p != nil {
			p.Signal(r.t, syscall.SIGINT)
			require.Zero(r.t, p.Wait(r.t), "%s", &p.Stderr)
		}
	}
}

// localize fills in the nodes' addresses, and the PID of the leader that status names.
func (r *reader) localize(script, status string) string {
	for i, n := range r.nodes {
		script = strings.ReplaceAll(script, fmt.Sprintf("127.0.0.1:%d", 7654+10*i), n.Client)
		script = strings.ReplaceAll(script, fmt.Sprintf("127.0.0.1:%d", 7680+10*i), n.API)
		if regexp.MustCompile(`mails/0 +` + n.Client + ` `).MatchString(status) {
			script = strings.ReplaceAll(script, "PID", strconv.Itoa(n.PID))
		}
	}
	return script
}

// expect waits until output contains the lines of want.
func (r *reader) expect(want string, output func() string) {
	pattern, deadline := outputPattern(want), time.Now().Add(system.Patience)
	for got := output(); !pattern.MatchString(got); got = output() {
		require.True(r.t, time.Now().Before(deadline), "expected:\n%s\nprinted:\n%s", want, got)
		<-time.After(50 * time.Millisecond)
	}
}

// outputPattern matches text, with any width of columns and anything in place of "…".
func outputPattern(text string) *regexp.Regexp {
	text = regexp.MustCompile(` +`).ReplaceAllString(regexp.QuoteMeta(text), " +")
	return regexp.MustCompile(strings.ReplaceAll(text, "…", ".*"))
}
