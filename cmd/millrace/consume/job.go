package consume

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"os/exec"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
)

// The code in job*.go runs the commands of consume --exec, and ensures that neither they nor their children outlive the worker.
//
// Each command leads its own Unix session. The terminal's signals do not reach it, and its children can be found even
// if they start process groups, as timeout(1) does. Only a process that calls setsid escapes.

const (
	// grace is the time between SIGTERM and SIGKILL while the worker still holds the command's message.
	grace = 5 * time.Second
	// shortGrace replaces grace after an abort, and when the message may soon go to another worker.
	shortGrace = 500 * time.Millisecond
	// pruneEvery bounds how long an ended session stays listed, because its ID can be reused.
	pruneEvery = time.Second
	// The bounds of the pause after a failed start, which doubles with each further one.
	minStartPause = 100 * time.Millisecond
	maxStartPause = 10 * time.Second
)

// jobRunner runs a command line for messages. It is safe for concurrent use.
type jobRunner struct {
	// KeepOutput makes Run set jobResult.Output. It is set before the first Run.
	KeepOutput bool

	// immutable
	c        *cli.Call
	line     string
	stdout   io.Writer
	abort    <-chan struct{}
	watchdog *watchdog

	// guarded by mu
	mu       sync.Mutex
	sessions []int       // IDs of the sessions that may have processes
	pruning  *time.Timer // nil = no prune is scheduled

	startPause time.Duration // after the next failed start; 0 = no command has started yet
}

// startError is a failed start after commands have started, for example for lack of memory or processes. The caller
// should try again after Pause.
type startError struct {
	Err   error
	Pause time.Duration
}

// Error implements error.
func (e *startError) Error() string { return "the command cannot start: " + e.Err.Error() }

// Unwrap returns the cause.
func (e *startError) Unwrap() error { return e.Err }

// newJobRunner returns a runner that must be closed. The commands write to stdout and c.Stderr. Closing abort, which may
// be nil, shortens the time between SIGTERM and SIGKILL.
func newJobRunner(c *cli.Call, line string, stdout io.Writer, abort <-chan struct{}) (*jobRunner, error) {
	if err := platform.RequireUnix("--exec"); err != nil {
		return nil, err
	}
	w, err := startWatchdog()
	if err != nil {
		return nil, err
	}
	return &jobRunner{c: c, line: line, stdout: stdout, abort: abort, watchdog: w}, nil
}

// jobResult says how a command ended.
type jobResult struct {
	Exit       int    // -1 if a signal ended it
	Reason     string // of a nonzero Exit: the status and the end of its standard error
	Terminated bool   // the status is that of SIGTERM, SIGINT or SIGHUP
	Output     string // its standard output without the final line break; cut if it is too long for a job's result anyway

	session int
}

// Run runs the command with sh, with the message's value on standard input and its other details in the environment.
// When ctx ends, the command and its children get SIGTERM and then SIGKILL.
//
// Errors: the command could not be started; a *startError if that may pass.
func (r *jobRunner) Run(ctx context.Context, m *client.Record, env ...string) (jobResult, error) {
	if err := ctx.Err(); err != nil {
		return jobResult{}, err
	}
	cmd := r.watchdog.command(r.line)
	cmd.Env = slices.Concat(r.c.Env, []string{"MILLRACE_TOPIC=" + m.Topic, fmt.Sprintf("MILLRACE_PARTITION=%d", m.Partition),
		fmt.Sprintf("MILLRACE_OFFSET=%d", m.Offset), "MILLRACE_LANE=" + m.Lane.String()}, env)
	// An environment variable cannot hold a NUL byte, so a key with one is left out.
	if key := string(m.Key); !strings.Contains(key, "\x00") {
		cmd.Env = append(cmd.Env, "MILLRACE_KEY="+key)
	}
	var stderrTail tail
	cmd.Stdin, cmd.Stdout, cmd.Stderr = bytes.NewReader(m.Value), display.Raw(r.stdout), io.MultiWriter(display.Raw(r.c.Stderr), &stderrTail)
	var output head
	finishOutput := func() error { return nil }
	if r.KeepOutput {
		finishOutput = copyStdout(cmd, io.MultiWriter(&output, cmd.Stdout))
	}
	cmd.WaitDelay = outputWait
	if err := r.start(cmd); err != nil {
		return jobResult{}, errors.Join(err, finishOutput())
	}
	result := jobResult{session: cmd.Process.Pid}
	// If ctx ends, terminate the command. After a lost lease the grace period is short, because another worker may
	// already have the job.
	terminated := make(chan struct{})
	stopWatching := context.AfterFunc(ctx, func() {
		defer close(terminated)
		if errors.Is(context.Cause(ctx), protocol.LeaseLost) {
			r.terminate(shortGrace, result.session)
		} else {
			r.terminate(grace, result.session)
		}
	})
	err := cmd.Wait()
	outputErr := finishOutput()
	if !stopWatching() { // the termination has begun; wait until the children are gone too
		<-terminated
	}
	result.Output = strings.TrimSuffix(strings.TrimSuffix(string(output.b), "\n"), "\r")
	failed, ok := errors.AsType[*exec.ExitError](err)
	switch {
	case err == nil, errors.Is(err, exec.ErrWaitDelay): // a child that keeps the output open is no failure
		return result, outputErr
	case !ok:
		return result, err
	}
	// The reason reads like "exit status 1" or "signal: killed".
	result.Exit, result.Reason = failed.ExitCode(), failed.Error()
	if lastOutput := stderrTail.String(); lastOutput != "" {
		result.Reason += ": " + lastOutput
	}
	// Find the signal that ended the command. A shell reports it as the exit code 128 plus its number.
	signal := syscall.Signal(result.Exit - 128)
	if status, ok := failed.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		signal = status.Signal()
	}
	result.Terminated = signal == syscall.SIGTERM || signal == syscall.SIGINT || signal == syscall.SIGHUP
	return result, nil
}

// EndChildren ends the processes that a command has left behind, and waits for that.
func (r *jobRunner) EndChildren(of jobResult) { r.terminate(grace, of.session) }

// Close ends the processes that commands have left behind. No Run may be in progress.
func (r *jobRunner) Close() error {
	r.mu.Lock()
	left := r.sessions
	r.sessions = nil
	if r.pruning != nil {
		r.pruning.Stop()
	}
	r.mu.Unlock()
	r.terminate(grace, left...)
	return r.watchdog.dismiss()
}

// start starts a command, and records its session so that its processes can be ended later. Once any command has
// started, a failure to start is taken to be temporary, and returns a *startError with a growing pause.
func (r *jobRunner) start(cmd *exec.Cmd) error {
	r.mu.Lock()
	defer r.mu.Unlock()
	if err := r.watchdog.check(); err != nil {
		return err
	}
	if err := cmd.Start(); err != nil {
		// The message's key can make the environment too large, which no retry changes.
		if r.startPause == 0 || errors.Is(err, syscall.E2BIG) {
			return err
		}
		failed := &startError{Err: err, Pause: r.startPause}
		r.startPause = min(2*r.startPause, maxStartPause)
		return failed
	}
	r.startPause = minStartPause
	r.sessions = append(r.sessions, cmd.Process.Pid)
	if r.pruning == nil {
		r.pruning = time.AfterFunc(pruneEvery, r.prune)
	}
	return nil
}

// prune forgets the commands' Unix sessions in which no process is left, and tells the watchdog. The system can reuse
// the ID of such a session, and a later signal would then hit an unrelated process. It schedules itself again while any
// session remains.
func (r *jobRunner) prune() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.pruning = nil
	if len(r.sessions) == 0 {
		return
	}
	live := liveGroups(r.sessions)
	r.sessions = slices.DeleteFunc(r.sessions, func(id int) bool { return len(live[id]) == 0 })
	_ = r.watchdog.watchOnly(r.sessions) // the next start reports a dead watchdog
	if len(r.sessions) > 0 {
		r.pruning = time.AfterFunc(pruneEvery, r.prune)
	}
}

// terminate sends SIGTERM to the processes of the given Unix sessions, and waits until they are gone. Those that remain
// after limit get SIGKILL. Signal 0 serves to check for them meanwhile, and an abort shortens the limit to shortGrace.
func (r *jobRunner) terminate(limit time.Duration, sessions ...int) {
	began := time.Now()
	for signal := syscall.SIGTERM; signalSessions(sessions, signal); signal = 0 {
		select {
		case <-r.abort:
			limit = shortGrace
		default:
		}
		waited := time.Since(began)
		if waited >= limit {
			signalSessions(sessions, syscall.SIGKILL)
			return
		}
		time.Sleep(min(time.Millisecond+waited, 100*time.Millisecond))
	}
}

// signalSessions sends a signal to the processes of sessions, and reports whether there are any.
func signalSessions(sessions []int, signal syscall.Signal) bool {
	live := liveGroups(sessions)
	for _, groups := range live {
		for _, group := range groups {
			_ = platform.SignalGroup(group, signal) // it has just ended, or belongs to another user
		}
	}
	return len(live) > 0
}

// head keeps the start of what is written.
type head struct{ b []byte }

// Write implements io.Writer. It keeps one byte more than the largest result with a line ending, so that output that is
// too long can still be recognized, and discards the rest.
func (h *head) Write(p []byte) (int, error) {
	const kept = client.MaxResultBytes + len("\r\n") + 1
	h.b = append(h.b, p[:min(len(p), kept-len(h.b))]...)
	return len(p), nil
}

// tail keeps the end of what is written.
type tail struct{ b []byte }

// tailBytes leaves room for the status in a reason, which has 1 KiB.
const tailBytes = 960

// Write implements io.Writer.
func (t *tail) Write(p []byte) (int, error) {
	t.b = append(t.b, p[max(0, len(p)-tailBytes):]...)
	t.b = t.b[max(0, len(t.b)-tailBytes):]
	return len(p), nil
}

// String returns the tail, starting at a character boundary.
func (t *tail) String() string { return strings.TrimSpace(strings.ToValidUTF8(string(t.b), "")) }
