package bench

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"time"
)

// brokerStart is the timeout for a broker to become ready.
const brokerStart = 30 * time.Second

// brokerPoll is the polling interval of the port file.
const brokerPoll = 2 * time.Millisecond

// BrokerProcess is a broker that runs as a child process over a temporary directory of
// its own.
//
// Ownership: one goroutine calls Stop, after everything else is done with the broker, and
// Restart, while nothing else uses it.
type BrokerProcess struct {
	// immutable
	dir  string // holds data and the port file
	argv []string
	log  *os.File

	// immutable between two Restarts
	cmd    *exec.Cmd
	addr   string
	exited chan struct{} // closed when the process is gone

	// set before exited is closed
	waited error
}

// StartBroker creates a directory in parent ("" = the temporary directory), and starts the command that argv returns
// for a data directory and a port file. It waits for the port file: one JSON object whose "client" is the address.
// The process is killed when ctx ends; call Stop in any case.
//
// Bounds: waits 30 s. Errors: the process exited first; the error has the last lines of its log.
func StartBroker(ctx context.Context, parent string, argv func(dataDir, portFile string) []string) (_ *BrokerProcess, err error) {
	dir, err := os.MkdirTemp(parent, "millrace-bench-")
	if err != nil {
		return nil, err
	}
	b := &BrokerProcess{dir: dir}
	b.argv = argv(b.DataDir(), b.portFile())
	if b.log, err = os.Create(filepath.Join(dir, "log")); err != nil {
		return nil, errors.Join(err, os.RemoveAll(dir))
	}
	if err := b.launch(ctx); err != nil {
		return nil, errors.Join(err, b.log.Close(), os.RemoveAll(dir))
	}
	return b, nil
}

// launch starts the process and waits until it is ready. On failure, no process is left running.
func (b *BrokerProcess) launch(ctx context.Context) (err error) {
	cmd := exec.CommandContext(ctx, b.argv[0], b.argv[1:]...)
	cmd.Stdout, cmd.Stderr = b.log, b.log
	cmd.SysProcAttr = dieWithParent()
	if err := os.Remove(b.portFile()); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	exited := make(chan struct{})
	b.cmd, b.exited = cmd, exited
	go func() {
		b.waited = cmd.Wait()
		close(exited)
	}()
	if b.addr, err = b.awaitPort(ctx, b.portFile()); err != nil {
		return errors.Join(err, b.Kill())
	}
	return nil
}

// Restart stops the broker, with SIGTERM if clean and otherwise by killing it, and starts it again on the same data
// at another address. It returns the time to stop, and the time from the start of the new process until it is ready.
//
// Bounds: waits 30 s for each. Errors: those of StartBroker; the process did not exit.
func (b *BrokerProcess) Restart(ctx context.Context, clean bool) (down, up time.Duration, err error) {
	began, killed := time.Now(), false
	if clean {
		killed, err = b.terminate(brokerStart)
	} else {
		err = b.Kill()
	}
	if killed && err == nil {
		err = fmt.Errorf("%s did not exit within %v: %s", b.cmd.Path, brokerStart, b.LogTail())
	}
	down = time.Since(began)
	if err != nil {
		return down, 0, err
	}
	began = time.Now()
	err = b.launch(ctx)
	return down, time.Since(began), err
}

// terminate asks the broker to end and waits; after patience it is killed.
func (b *BrokerProcess) terminate(patience time.Duration) (killed bool, err error) {
	err = b.cmd.Process.Signal(syscall.SIGTERM)
	if errors.Is(err, os.ErrProcessDone) {
		err = nil
	}
	late := time.NewTimer(patience)
	defer late.Stop()
	select {
	case <-b.exited:
		return false, err
	case <-late.C:
		return true, errors.Join(err, b.Kill())
	}
}

func (b *BrokerProcess) portFile() string { return filepath.Join(b.dir, "port") }

func (b *BrokerProcess) awaitPort(ctx context.Context, portFile string) (string, error) {
	ctx, cancel := context.WithTimeoutCause(ctx, brokerStart, fmt.Errorf("%s is not ready after %v", b.cmd.Path, brokerStart))
	defer cancel()
	ticker := time.NewTicker(brokerPoll)
	defer ticker.Stop()
	for {
		text, err := os.ReadFile(portFile)
		var ports struct {
			Client string `json:"client"`
		}
		switch {
		case err == nil && json.Unmarshal(text, &ports) == nil && ports.Client != "":
			return ports.Client, nil
		case err != nil && !errors.Is(err, fs.ErrNotExist):
			return "", err
		}
		select {
		case <-ticker.C:
		case <-b.exited:
			return "", fmt.Errorf("%s exited before it was ready (%w): %s", b.cmd.Path, errors.Join(b.waited, errEnded), b.LogTail())
		case <-ctx.Done():
			return "", context.Cause(ctx)
		}
	}
}

var errEnded = errors.New("the process has exited")

// Addr returns where the broker listens for clients.
func (b *BrokerProcess) Addr() string { return b.addr }

// PID returns the broker's process ID.
func (b *BrokerProcess) PID() int { return b.cmd.Process.Pid }

// DataDir returns the broker's data directory.
func (b *BrokerProcess) DataDir() string { return filepath.Join(b.dir, "data") }

// logTail is how much of a broker's log an error quotes, bytes.
const logTail = 2 << 10

// LogTail returns the end of what the broker wrote to stdout and stderr.
func (b *BrokerProcess) LogTail() string {
	info, err := b.log.Stat()
	if err != nil {
		return err.Error()
	}
	tail := io.NewSectionReader(b.log, max(0, info.Size()-logTail), logTail)
	text, err := io.ReadAll(tail)
	if err != nil {
		return err.Error()
	}
	return strings.TrimSpace(string(text))
}

// Kill kills the broker and waits until it has exited. Its data is kept until Stop.
func (b *BrokerProcess) Kill() error {
	err := b.cmd.Process.Kill()
	<-b.exited
	if errors.Is(err, os.ErrProcessDone) {
		return nil
	}
	return err
}

// Stop ends the broker if it still runs and removes its directory.
//
// Bounds: kills it after 10 s.
func (b *BrokerProcess) Stop() error {
	_, err := b.terminate(stopTimeout)
	return errors.Join(err, b.log.Close(), os.RemoveAll(b.dir))
}
