package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"syscall"
	"time"
)

// attachTime is the time that a profiler gets to attach before the measurement.
const attachTime = 500 * time.Millisecond

// startBeside starts the command of -beside for one measurement. stop interrupts it and its children, and waits for at
// most the timeout of a measurement.
//
// Errors: stop fails if the command did, unless the interrupt killed it.
func (b *broker) startBeside(r *Result) (stop func() error, err error) {
	if b.beside == "" {
		return func() error { return nil }, nil
	}
	c := exec.Command("sh", "-c", b.beside)
	c.Env = append(os.Environ(), "PID="+strconv.Itoa(b.process.PID()), "HTTP="+b.process.HTTP, "NAME="+r.name())
	c.Stdout, c.Stderr = os.Stdout, os.Stderr
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := c.Start(); err != nil {
		return nil, err
	}
	time.Sleep(attachTime)
	return func() error {
		signal := func(s syscall.Signal) { _ = syscall.Kill(-c.Process.Pid, s) } // it may have ended; Wait tells how
		signal(syscall.SIGINT)
		defer time.AfterFunc(patience, func() { signal(syscall.SIGKILL) }).Stop()
		err := c.Wait()
		if ended, ok := errors.AsType[*exec.ExitError](err); err == nil || ok && ended.Sys().(syscall.WaitStatus).Signal() == syscall.SIGINT {
			return nil
		}
		return fmt.Errorf("-beside %q: %w", b.beside, err)
	}, nil
}
