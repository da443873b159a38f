package peer

import (
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/test/testenv/freeport"
)

// Process is a running program.
type Process struct {
	cmd *exec.Cmd
	log string // file of its output
}

const loopback = "127.0.0.1"

// Launch starts a program in dir, with its output in dir/NAME.log.
//
// Ownership: the calling goroutine must stay on its thread, with which the process dies.
func Launch(dir, name string, args ...string) (*Process, error) {
	log, err := os.Create(filepath.Join(dir, filepath.Base(name)+".log"))
	if err != nil {
		return nil, err
	}
	defer log.Close() // the process writes to its own copy
	c := exec.Command(Program(name), args...)
	c.Dir, c.Stdout, c.Stderr = dir, log, log
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := c.Start(); err != nil {
		return nil, err
	}
	return &Process{cmd: c, log: log.Name()}, nil
}

// PID returns the ID of the process.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Stop kills the process with its group, unless that was done before. An orderly stop would take seconds.
func (p *Process) Stop() {
	if p.cmd.ProcessState != nil {
		return
	}
	_ = syscall.Kill(-p.PID(), syscall.SIGKILL) // it may have exited
	_ = p.cmd.Wait()                            // reports the signal
}

// FreeAddrs returns n distinct loopback addresses with free ports.
func FreeAddrs(n int) ([]string, error) { return freeport.Addrs(loopback, n) }

// listening waits until addr takes connections.
func listening(addr string, patience time.Duration) error {
	for end := time.Now().Add(patience); ; time.Sleep(20 * time.Millisecond) {
		c, err := net.DialTimeout("tcp", addr, time.Second)
		if err == nil {
			return c.Close()
		}
		if time.Now().After(end) {
			return fmt.Errorf("not listening after %v: %w", patience, err)
		}
	}
}
