package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv/behavior"
)

func TestBehaviorOnTheCommandLine(t *testing.T) {
	d := cliDriver{t.TempDir()}
	isArgument := func(v string) bool { return !strings.Contains(v, "\x00") }
	route := func(name string, accepts func(string) bool, command func(key, value string) (stdin string, args []string)) behavior.Route {
		return behavior.Route{Name: name, Accepts: accepts, Send: func(ctx context.Context, e behavior.Endpoint, key, value string) error {
			stdin, args := command(key, value)
			return runCommand(ctx, e, stdin, io.Discard, args...)
		}}
	}
	jsonLine := func(line map[string]any) (string, []string) {
		text, _ := json.Marshal(line) // strings and bytes cannot fail
		return string(text), []string{"produce", behavior.Topic, "--input", "json"}
	}
	behavior.Run(t, behavior.Interface{
		Column:  "command line",
		Driver:  d,
		Status:  statusOnTheCommandLine,
		Declare: declareOnTheCommandLine,
		Lacks: map[behavior.Feature]string{
			behavior.Releasing:  "no exit code releases a job; only a stop does",
			behavior.RetryDelay: "an exit code carries no delay",
			behavior.SetLease:   "a command has no handle of its lease",
		},
		Routes: []behavior.Route{
			route("argument", isArgument, func(key, value string) (string, []string) {
				return "", []string{"produce", behavior.Topic, "-k", key, value}
			}),
			route("atomic", isArgument, func(key, value string) (string, []string) {
				return "", []string{"produce", behavior.Topic, "--atomic", "-k", key, value}
			}),
			route("cron", isArgument, func(key, value string) (string, []string) {
				return "", []string{"cron", "set", behavior.Topic, key, "@every 1s", "-k", key, value}
			}),
			route("raw", func(v string) bool { return !strings.Contains(v, "\n") }, func(key, value string) (string, []string) {
				return value + "\n", []string{"produce", behavior.Topic, "--raw", "-k", key}
			}),
			route("json-text", utf8.ValidString, func(key, value string) (string, []string) {
				return jsonLine(map[string]any{"key": key, "value": value})
			}),
			route("json-base64", nil, func(key, value string) (string, []string) {
				return jsonLine(map[string]any{"key": key, "value_base64": []byte(value)})
			}),
			{Name: "file", Send: func(ctx context.Context, e behavior.Endpoint, key, value string) error {
				file := filepath.Join(d.dir, key)
				return errors.Join(os.WriteFile(file, []byte(value), 0o600), runCommand(ctx, e, "", io.Discard, "produce", behavior.Topic, "-k", key, "--file", file))
			}},
		},
	})
}

// cliDriver runs the commands in this process. Only the commands of --exec are real processes.
type cliDriver struct{ dir string }

// commandError is a command line that did not exit 0.
type commandError struct {
	code   cli.ExitCode
	stderr string
}

func (e *commandError) Error() string { return fmt.Sprintf("exit %d: %s", e.code, e.stderr) }

func exited(err error, code cli.ExitCode) bool {
	e, ok := errors.AsType[*commandError](err)
	return ok && e.code == code
}

type writeFunc func([]byte) error

func (f writeFunc) Write(p []byte) (int, error) { return len(p), f(p) }

// concurrentWriter is not serialized by cli.Run, so one write can wait while others proceed.
type concurrentWriter struct{ writeFunc }

func (concurrentWriter) Concurrent() {}

func runCommand(ctx context.Context, e behavior.Endpoint, stdin string, stdout io.Writer, args ...string) error {
	var stderr strings.Builder
	code := cli.Run(ctx, commands, args, cli.World{Env: []string{"MILLRACE_ADDR=" + strings.Join(e.Addrs, ",")}, Dialer: e.Dial, Now: time.Now,
		Stdin: strings.NewReader(stdin), Stdout: stdout, Stderr: &stderr})
	if code != cli.ExitOK {
		return &commandError{code, stderr.String()}
	}
	return nil
}

// runForJSON runs a command line that prints one object.
func runForJSON(ctx context.Context, e behavior.Endpoint, result any, args ...string) error {
	var stdout bytes.Buffer
	if err := runCommand(ctx, e, "", &stdout, append(args, "-o", "json")...); err != nil {
		return err
	}
	return json.Unmarshal(stdout.Bytes(), result)
}

// runForRecords runs consume.
func runForRecords(ctx context.Context, e behavior.Endpoint, deliver func(behavior.Record), flags ...string) error {
	var rest []byte
	return runCommand(ctx, e, "", writeFunc(func(p []byte) error {
		for rest = append(rest, p...); ; {
			text, after, complete := bytes.Cut(rest, []byte("\n"))
			if !complete {
				return nil
			}
			var l behavior.Line
			if err := json.Unmarshal(text, &l); err != nil {
				return err
			}
			deliver(l.Record())
			rest = after
		}
	}), append([]string{"consume", behavior.Topic, "--from", "start", "-o", "json"}, flags...)...)
}

func (cliDriver) Publish(ctx context.Context, e behavior.Endpoint, m behavior.Message) (behavior.Receipt, error) {
	args := []string{"produce", behavior.Topic, m.Value, "--lane", m.Lane.String(), "--delay", m.Delay.String(), "--ttl", m.TTL.String()}
	if m.Key != "" {
		args = append(args, "-k", m.Key)
	}
	if m.Header != "" {
		args = append(args, "-H", behavior.HeaderName+":"+m.Header)
	}
	if m.ID != "" {
		args = append(args, "--id", m.ID)
	}
	var printed struct {
		behavior.Receipt
		Ticket string
	}
	err := runForJSON(ctx, e, &printed, args...)
	if err == nil && printed.Ticket != "" {
		var ticket protocol.Ticket
		ticket, err = protocol.ParseTicket(printed.Ticket)
		printed.Receipt.Ticket = ticket.Index
	}
	return printed.Receipt, err
}

// jobScript saves its message, announces it on standard output, and exits with the code that it then reads.
const jobScript = `cd '%s'; cat >$$; mkfifo $$.exit
echo $$ $MILLRACE_PARTITION $MILLRACE_OFFSET $MILLRACE_ATTEMPT "=$MILLRACE_KEY" ` + behavior.ResultText + `
read code <$$.exit; echo '` + behavior.Reason + `' >&2; exit $code`

// Work runs consume --exec. Virtual time stands still while a process runs, so each command exits at once. The job
// then takes its time in the write of the command's output, which consume waits for. TestStoppingAnExecWorker covers
// the signals that a running command gets.
func (d cliDriver) Work(ctx context.Context, e behavior.Endpoint, w behavior.Worker) error {
	dir, err := os.MkdirTemp(d.dir, "")
	if err != nil {
		return err
	}
	args := []string{"consume", behavior.Topic, "--queue", w.Queue, "--workers", fmt.Sprint(w.Slots),
		"--drain-timeout", w.Drain.String(), "--exec", fmt.Sprintf(jobScript, dir)}
	if w.Match == "" {
		args = append(args, "--no-create")
	} else {
		args = append(args, "--match", w.Match)
	}
	if w.NoExtend {
		args = append(args, "--exec-limit", "1ms")
	}
	if w.Snooze > 0 {
		args = append(args, "--snooze", w.Snooze.String())
	}
	if w.Results {
		args = append(args, "--result")
	}
	terminated := make(chan struct{})
	defer context.AfterFunc(ctx, func() { time.AfterFunc(w.Drain+time.Millisecond, func() { close(terminated) }) })()
	err = runCommand(ctx, e, "", concurrentWriter{func(line []byte) error {
		var pid string
		var job behavior.Job
		if _, err := fmt.Sscan(string(line), &pid, &job.Partition, &job.Offset, &job.Attempt, &job.Key); err != nil {
			return err
		}
		value, err := os.ReadFile(filepath.Join(dir, pid))
		job.Key, job.Value = job.Key[1:], string(value)
		step := w.Start(job)
		code := map[behavior.Result]string{behavior.Ack: "0\n", behavior.Fail: "1\n", behavior.Dead: "65\n", behavior.Snooze: "75\n"}[step.Result]
		err = errors.Join(err, os.WriteFile(filepath.Join(dir, pid+".exit"), []byte(code), 0o600))
		select {
		case <-time.After(step.Takes):
		case <-step.Finish:
		case <-terminated:
		}
		return err
	}}, args...)
	if exited(err, cli.ExitCutShort) {
		return nil
	}
	return err
}

func (cliDriver) Follow(ctx context.Context, e behavior.Endpoint, deliver func(behavior.Record)) error {
	return runForRecords(ctx, e, deliver, "--follow")
}

func (cliDriver) Resume(ctx context.Context, e behavior.Endpoint, _ string, n int) (records []behavior.Record, _ string, err error) {
	err = runForRecords(ctx, e, func(r behavior.Record) { records = append(records, r) }, "-g", "g", "-n", fmt.Sprint(n), "--timeout", "1m")
	return records, "", err
}

func (cliDriver) Cancel(ctx context.Context, e behavior.Endpoint, r behavior.Receipt, freeID bool) (bool, error) {
	err := runCommand(ctx, e, "", io.Discard, "delay", "cancel", fmt.Sprintf("%s/%d#%d", behavior.Topic, r.Partition, r.Ticket), fmt.Sprint("--free-id=", freeID))
	if exited(err, cli.ExitNotFound) {
		return false, nil
	}
	return err == nil, err
}

func (cliDriver) Purge(ctx context.Context, e behavior.Endpoint, queue string) (uint64, error) {
	var printed struct{ Purged uint64 }
	err := runForJSON(ctx, e, &printed, "subs", "purge", behavior.Topic, queue, "--yes")
	return printed.Purged, err
}

func (cliDriver) Redrive(ctx context.Context, e behavior.Endpoint, onlyFailed bool) error {
	return runCommand(ctx, e, "", io.Discard, "dlq", "redrive", behavior.Topic, "--yes", fmt.Sprint("--only-failed=", onlyFailed))
}

func declareOnTheCommandLine(ctx context.Context, e behavior.Endpoint, d behavior.Declaration) error {
	return runCommand(ctx, e, "", io.Discard, "queues", "set", behavior.Topic, "q", "--yes",
		fmt.Sprint("max_attempts=", d.MaxAttempts), fmt.Sprint("revision=", d.Revision), fmt.Sprint("--complete=", d.Complete))
}

func statusOnTheCommandLine(ctx context.Context, e behavior.Endpoint, l behavior.Lookup) (s behavior.Status, err error) {
	job := []string{client.Ack{Topic: behavior.Topic, Partition: l.Partition, Offset: l.Offset, Ticket: l.Ticket}.String()}
	if l.ID != "" {
		job = []string{behavior.Topic, "--id", l.ID}
	}
	var stdout bytes.Buffer
	command, success := []string{"jobs", "status", "-o", "json", "--wait", l.Wait.String(), l.Queue}, "acked"
	if l.Follow {
		command = append(command, "--follow")
	}
	if l.Cancel {
		command, success = []string{"jobs", "cancel", "--yes", "-o", "json", l.Queue}, "cancelled"
	}
	err = runCommand(ctx, e, "", &stdout, append(command, job...)...)
	if json.Unmarshal(bytes.Replace(stdout.Bytes(), []byte(`"next_attempt":"",`), nil, 1), &s) != nil || l.Wait == 0 && !l.Cancel || s.State == success {
		return s, err
	}
	if want := map[bool]cli.ExitCode{true: cli.ExitRuntime, false: cli.ExitTimeout}[s.Ended]; !exited(err, want) {
		return s, errors.Join(fmt.Errorf("the exit code should be %d", want), err)
	}
	return s, nil
}
