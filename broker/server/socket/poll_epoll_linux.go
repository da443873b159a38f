package socket

import (
	"errors"
	"os"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// epollWaiter waits for sockets.
//
//	sockets ─▶ inner epoll set ─▶ outer epoll set ─▶ Go's poller
//
// It parks in Go's poller, because a blocking epoll_wait would keep its processor from the goroutines that the caller
// has just woken. The outer set passes on one event each time that it is armed, so input that arrives while the caller
// works wakes no thread.
type epollWaiter struct {
	inner int
	outer *os.File
	raw   syscall.RawConn // of outer

	// owned by the caller of wait
	pollFunc func(outer uintptr) bool // w.poll, cached because a method value allocates
	events   [256]unix.EpollEvent
	ready    int // number of events
	armed    bool
	err      error
}

// newWaiter creates the epoll instance that watches many connections. It is nested in a second one that Go's own poller
// watches, so that waiting blocks a goroutine and not a thread, and a deadline can interrupt it.
func (*conn) newWaiter() (waiter, error) {
	inner, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, err
	}
	outer, err := unix.EpollCreate1(unix.EPOLL_CLOEXEC)
	if err != nil {
		return nil, errors.Join(err, unix.Close(inner))
	}
	setUp := errors.Join(unix.SetNonblock(outer, true), unix.EpollCtl(outer, unix.EPOLL_CTL_ADD, inner, &unix.EpollEvent{Events: unix.EPOLLONESHOT}))
	w := &epollWaiter{inner: inner, outer: os.NewFile(uintptr(outer), "epoll")}
	w.pollFunc = w.poll
	w.raw, err = w.outer.SyscallConn()
	pollable := w.outer.SetReadDeadline(time.Time{}) // fails unless Go's poller took the descriptor
	if err = errors.Join(setUp, err, pollable); err != nil {
		return nil, errors.Join(err, w.close())
	}
	return w, nil
}

// add takes a connection away from Go's own poller, and watches it under id.
func (w *epollWaiter) add(s PollSource, id uint64) error {
	c, ok := s.(*conn)
	if !ok {
		return errors.ErrUnsupported
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if err := c.detach(); err != nil {
		return err
	}
	err := unix.EpollCtl(w.inner, unix.EPOLL_CTL_ADD, c.fd, &unix.EpollEvent{Events: unix.EPOLLIN, Fd: int32(id), Pad: int32(id >> 32)})
	if err == nil {
		c.watcher = w
	}
	return err
}

func (w *epollWaiter) remove(s PollSource) {
	c := s.(*conn)
	c.mu.Lock()
	defer c.mu.Unlock()
	c.unwatch()
}

// wait blocks until some connections have input or the wait is interrupted, and appends their IDs to ids. Each ID is
// stored in the two halves of its event's user data.
func (w *epollWaiter) wait(ids []uint64) ([]uint64, error) {
	err := w.raw.Read(w.pollFunc)
	if errors.Is(err, os.ErrDeadlineExceeded) {
		// Poll anyway, so that a source that interrupts every wait cannot starve the others.
		err = errors.Join(w.outer.SetReadDeadline(time.Time{}), w.raw.Control(w.pollInner))
	}
	switch {
	case err != nil:
		return ids, err
	case w.err != nil:
		return ids, w.err
	}
	for _, e := range w.events[:w.ready] {
		ids = append(ids, uint64(uint32(e.Pad))<<32|uint64(uint32(e.Fd)))
	}
	return ids, nil
}

// poll is called by Go's poller on behalf of wait, and reports whether the wait is over. It collects the ready sockets
// without blocking. If there are none, it arms the outer set for one event and returns false, so that the goroutine
// sleeps until that event. With a timeout of 0, epoll_wait is never interrupted.
func (w *epollWaiter) poll(outer uintptr) bool {
	if w.armed {
		w.ready, w.err = unix.EpollWait(int(outer), w.events[:1], 0) // collecting the event disarms it
		if w.ready <= 0 {
			return w.err != nil
		}
		w.armed = false
	}
	w.pollInner(outer)
	if w.ready != 0 {
		return true
	}
	w.armed = true
	w.err = unix.EpollCtl(int(outer), unix.EPOLL_CTL_MOD, w.inner, &unix.EpollEvent{Events: unix.EPOLLIN | unix.EPOLLONESHOT})
	return w.err != nil
}

// pollInner collects the ready sockets. It runs in a callback of raw, so that close waits for it.
func (w *epollWaiter) pollInner(uintptr) { w.ready, w.err = unix.EpollWait(w.inner, w.events[:], 0) }

// interrupt makes a running wait, or the next one, return at once, by setting a deadline in the past.
func (w *epollWaiter) interrupt() {
	_ = w.outer.SetReadDeadline(time.Unix(1, 0)) // fails only after close
}

// close closes the outer set first, which waits for a running poll.
func (w *epollWaiter) close() error { return errors.Join(w.outer.Close(), unix.Close(w.inner)) }
