package system

import (
	"bytes"
	"encoding/json"
	"os"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"
)

// A real-system test that cannot block on an event checks for it every Poll, for at most Patience.
const (
	Patience = 2 * time.Minute
	Poll     = 2 * time.Millisecond
)

// Await polls until done returns true, and fails the test after Patience. It backs off, because done may be costly.
func Await(t testing.TB, what string, done func() bool) {
	t.Helper()
	deadline := time.Now().Add(Patience)
	for pause := Poll; !done(); pause = min(2*pause, 100*time.Millisecond) {
		if time.Now().After(deadline) {
			t.Fatalf("still waiting for %s", what)
		}
		time.Sleep(pause)
	}
}

// Output collects what a process or goroutine writes. It is safe for concurrent use.
type Output struct {
	mu  sync.Mutex
	buf bytes.Buffer // guarded by mu
}

// Write implements io.Writer.
func (o *Output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.Write(p)
}

// String returns what was written so far.
func (o *Output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.String()
}

// Process is a program that a test has started.
type Process struct {
	Cmd            *exec.Cmd
	Stdout, Stderr Output

	exited chan struct{}
}

// Start is Launch for a process that is killed when the test ends.
func Start(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	p := Launch(t, cmd)
	t.Cleanup(p.Kill)
	return p
}

// Launch starts cmd and collects its output, unless cmd sends that elsewhere. The process gets the
// test's environment without GOGC and the MILLRACE_ variables, followed by cmd.Env. The caller must end it.
func Launch(t testing.TB, cmd *exec.Cmd) *Process {
	t.Helper()
	Test(t)
	DependOnSources()
	p := &Process{Cmd: cmd, exited: make(chan struct{})}
	inherited := slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "MILLRACE_") || strings.HasPrefix(v, "GOGC=")
	})
	cmd.Env = append(inherited, cmd.Env...)
	if cmd.Stdout == nil {
		cmd.Stdout = &p.Stdout
	}
	if cmd.Stderr == nil {
		cmd.Stderr = &p.Stderr
	}
	if err := cmd.Start(); err != nil {
		t.Fatalf("start %s: %v", cmd.Path, err)
	}
	go func() {
		defer close(p.exited)
		_ = cmd.Wait() // ProcessState holds the result
	}()
	return p
}

// Done is closed when the process has exited and its output is complete.
func (p *Process) Done() <-chan struct{} { return p.exited }

// Exited reports whether Done is closed.
func (p *Process) Exited() bool {
	select {
	case <-p.exited:
		return true
	default:
		return false
	}
}

// Signal sends a signal to the process, which must be running.
func (p *Process) Signal(t testing.TB, s os.Signal) {
	t.Helper()
	if err := p.Cmd.Process.Signal(s); err != nil {
		t.Fatalf("signal %v: %v\n%s", s, err, &p.Stderr)
	}
}

// Kill ends the process with SIGKILL, if it is still running, and waits for it.
func (p *Process) Kill() {
	_ = p.Cmd.Process.Kill() // it may have exited
	<-p.exited
}

// Wait waits for the process and returns its exit code, or -1 if a signal ended it.
func (p *Process) Wait(t testing.TB) int {
	t.Helper()
	select {
	case <-p.exited:
	case <-time.After(Patience):
		t.Fatalf("%s does not exit\n%s", p.Cmd.Path, &p.Stderr)
	}
	return p.Cmd.ProcessState.ExitCode()
}

// ReadPorts waits for the file of --port-file and decodes its JSON into ports. It returns false if the
// process exits without having written the file.
func (p *Process) ReadPorts(t testing.TB, file string, ports any) bool {
	t.Helper()
	for deadline := time.Now().Add(Patience); time.Now().Before(deadline); {
		exited := p.Exited()
		if text, err := os.ReadFile(file); err == nil {
			if err := json.Unmarshal(text, ports); err != nil {
				t.Fatalf("port file: %v: %s", err, text)
			}
			return true
		}
		if exited {
			return false
		}
		select {
		case <-p.exited:
		case <-time.After(Poll):
		}
	}
	t.Fatalf("no port file\n%s", &p.Stderr)
	return false
}
