package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// For a table with fsyncDelay, this program runs a copy of itself under a seccomp filter, which every broker inherits. The kernel
// holds each fsync and fdatasync until this process lets it continue; see seccomp_unotify(2). Unlike a preloaded
// library, that also reaches static programs, and unlike a tracer it does not slow their signals.

// delayedEnv is set in the environment of the copy.
const delayedEnv = "PEERS_FSYNC_DELAYED"

// maxHeldCalls bounds the calls whose delays overlap.
const maxHeldCalls = 4096

// notification is struct seccomp_notif.
type notification struct {
	id uint64
	_  [72]byte
}

// response is struct seccomp_notif_resp.
type response struct {
	id    uint64
	_     [12]byte
	flags uint32
}

type heldCall struct {
	id    uint64
	since time.Time
}

// rerunDelayed runs `peers run` with the arguments, and delays its flushes.
func rerunDelayed(ctx context.Context, args []string, delay time.Duration, out io.Writer) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	c := exec.CommandContext(ctx, self, append([]string{"run"}, args...)...)
	c.Env, c.Stdout, c.Stderr = append(os.Environ(), delayedEnv+"=1"), out, os.Stderr
	c.Cancel = func() error { return c.Process.Signal(syscall.SIGTERM) }
	c.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGTERM} // it must get a terminal's interrupt only once
	return holdFlushes(c, func(since time.Time) { sleepUntil(since.Add(delay)) })
}

// sleepUntil is more exact than time.Sleep, which can wake up a millisecond late.
func sleepUntil(t time.Time) {
	for d := time.Until(t); d > 0; d = time.Until(t) {
		ts := unix.NsecToTimespec(int64(d))
		_ = unix.Nanosleep(&ts, nil) // the loop handles an early wake-up
	}
}

// holdFlushes runs c. Each flush by it or its descendants begins when wait returns, which gets the time of the call.
func holdFlushes(c *exec.Cmd, wait func(since time.Time)) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // never unlocked: the filter cannot be removed from the thread
		listener, err := filterFlushes()
		if err != nil {
			result <- fmt.Errorf("delaying fsync needs seccomp notifications, as in Linux 5.19 or later: %w", err)
			return
		}
		ctx, stop := context.WithCancel(context.Background())
		served := make(chan error)
		go func() { served <- errors.Join(serveFlushes(ctx, listener, wait), unix.Close(listener)) }()
		err = c.Run()
		stop()
		result <- errors.Join(err, <-served)
	}()
	return <-result
}

// filterFlushes installs the filter on the calling thread, and returns the descriptor of its notifications.
func filterFlushes() (int, error) {
	filter := []unix.SockFilter{
		{Code: unix.BPF_LD | unix.BPF_W | unix.BPF_ABS}, // the number of the system call
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FSYNC, Jt: 2},
		{Code: unix.BPF_JMP | unix.BPF_JEQ | unix.BPF_K, K: unix.SYS_FDATASYNC, Jt: 1},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_ALLOW},
		{Code: unix.BPF_RET | unix.BPF_K, K: unix.SECCOMP_RET_USER_NOTIF},
	}
	if err := unix.Prctl(unix.PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0); err != nil {
		return 0, err
	}
	program := unix.SockFprog{Len: uint16(len(filter)), Filter: &filter[0]}
	const options = unix.SECCOMP_FILTER_FLAG_NEW_LISTENER | unix.SECCOMP_FILTER_FLAG_WAIT_KILLABLE_RECV // a signal does not restart the delay
	fd, _, errno := unix.Syscall(unix.SYS_SECCOMP, unix.SECCOMP_SET_MODE_FILTER, options, uintptr(unsafe.Pointer(&program)))
	if errno != 0 {
		return 0, errno
	}
	return int(fd), nil
}

// serveFlushes lets the held calls continue in the order of their arrival, until ctx ends.
func serveFlushes(ctx context.Context, listener int, wait func(since time.Time)) error {
	held := make(chan heldCall, maxHeldCalls)
	var receiving, sending error
	go func() {
		defer close(held)
		receiving = receiveFlushes(ctx, listener, held)
	}()
	for call := range held {
		wait(call.since)
		r := response{id: call.id, flags: unix.SECCOMP_USER_NOTIF_FLAG_CONTINUE}
		if _, err := notifyIoctl(listener, unix.SECCOMP_IOCTL_NOTIF_SEND, unsafe.Pointer(&r)); err != nil {
			sending = err
		}
	}
	return errors.Join(receiving, sending)
}

func receiveFlushes(ctx context.Context, listener int, held chan<- heldCall) error {
	const pollMillis = 100
	for ctx.Err() == nil {
		ready, err := unix.Poll([]unix.PollFd{{Fd: int32(listener), Events: unix.POLLIN}}, pollMillis)
		if ready == 0 || errors.Is(err, unix.EINTR) {
			continue
		}
		if err != nil {
			return err
		}
		var n notification
		waiting, err := notifyIoctl(listener, unix.SECCOMP_IOCTL_NOTIF_RECV, unsafe.Pointer(&n))
		if err != nil {
			return err
		}
		if waiting {
			held <- heldCall{n.id, time.Now()}
		}
	}
	return nil
}

// notifyIoctl receives or answers a notification. waiting is false if the caller was interrupted or killed meanwhile.
func notifyIoctl(listener int, request uintptr, arg unsafe.Pointer) (waiting bool, err error) {
	for {
		_, _, errno := unix.Syscall(unix.SYS_IOCTL, uintptr(listener), request, uintptr(arg))
		switch errno {
		case unix.EINTR:
		case 0, unix.ENOENT:
			return errno == 0, nil
		default:
			return false, errno
		}
	}
}
