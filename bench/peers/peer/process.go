package peer

import (
	"bytes"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/test/testenv/freeport"
)

// Process is a broker with its child and auxiliary processes.
type Process struct {
	HTTP string // address of its profiles; empty = it has none

	cmds []*exec.Cmd
	logs []*os.File
}

const loopback = "127.0.0.1"

// stopPatience is the timeout of a graceful stop.
const stopPatience = 5 * time.Second

// Launch starts a program in dir, with its output in dir/NAME.log.
//
// Ownership: the calling goroutine must stay on its thread, with which the process dies.
func Launch(dir string, env []string, name string, args ...string) (*Process, error) {
	p := &Process{}
	return p, p.add(dir, env, name, args...)
}

// add starts a further program that belongs to the broker.
func (p *Process) add(dir string, env []string, name string, args ...string) error {
	log, err := os.Create(filepath.Join(dir, filepath.Base(name)+".log"))
	if err != nil {
		return err
	}
	c := exec.Command(Program(name), args...)
	c.Dir, c.Env, c.Stdout, c.Stderr = dir, append(os.Environ(), env...), log, log
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
	if err := c.Start(); err != nil {
		return errors.Join(err, log.Close())
	}
	p.cmds, p.logs = append(p.cmds, c), append(p.logs, log)
	return nil
}

// PID is that of the last program started, which is the broker or its gateway. For a peer without a process it is that
// of this program.
func (p *Process) PID() int {
	if len(p.cmds) == 0 {
		return os.Getpid()
	}
	return p.cmds[len(p.cmds)-1].Process.Pid
}

// Stop ends the processes, the last one first, each with its process group.
func (p *Process) Stop() {
	for i := len(p.cmds) - 1; i >= 0; i-- {
		c := p.cmds[i]
		syscall.Kill(-c.Process.Pid, syscall.SIGTERM)
		done := make(chan struct{})
		go func() {
			c.Wait()
			close(done)
		}()
		select {
		case <-done:
		case <-time.After(stopPatience):
		}
		syscall.Kill(-c.Process.Pid, syscall.SIGKILL) // also what outlived its parent
		<-done
		p.logs[i].Close()
	}
}

// Usage sums the CPU time so far and the highest resident memory of all processes. Those that ended meanwhile are not
// in it.
func (p *Process) Usage() (sum gauge.Usage, err error) {
	for _, pid := range p.pids() {
		one, err := gauge.ReadUsage(pid)
		if errors.Is(err, gauge.ErrNoProcess) {
			continue
		}
		if err != nil {
			return sum, err
		}
		sum.CPU += one.CPU
		sum.RSSPeak += one.RSSPeak
	}
	return sum, nil
}

// pids are the started processes and everything below them.
func (p *Process) pids() (all []int) {
	children := map[int][]int{}
	stats, _ := filepath.Glob("/proc/[0-9]*/stat")
	for _, name := range stats {
		text, err := os.ReadFile(name)
		if err != nil {
			continue // it has ended
		}
		pid, _ := strconv.Atoi(filepath.Base(filepath.Dir(name)))
		fields := bytes.Fields(text[bytes.LastIndexByte(text, ')')+1:])
		parent, _ := strconv.Atoi(string(fields[1]))
		children[parent] = append(children[parent], pid)
	}
	for _, c := range p.cmds {
		all = append(all, c.Process.Pid)
	}
	for i := 0; i < len(all); i++ {
		all = append(all, children[all[i]]...)
	}
	return all
}

// freePort chooses a loopback port for a broker that cannot do so itself.
func freePort() (addr string, port int, err error) {
	port, err = freeport.Next(loopback)
	return net.JoinHostPort(loopback, strconv.Itoa(port)), port, err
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
