package socket

import (
	"errors"
	"net"
	"sync"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

// The code in poll*.go lets one goroutine wait for input on many connections: TCP on Linux, and connections in memory, which
// tests use in virtual time. Either kind can carry TLS.

// PollSource is a connection that a Set can watch.
type PollSource interface {
	// ReadNow is Read without waiting. It returns 0 and no error if there is no input.
	ReadNow(p []byte) (int, error)
	// Notify sets the function that is called whenever ReadNow has something to return that the kernel does not
	// signal, and again if a read leaves some of it. The function must not use the connection; nil removes it.
	Notify(ready func())
}

// PollSet is a level-triggered set of sources, each known by a number.
//
// Ownership: safe for concurrent use, but only one goroutine at a time may call Wait.
type PollSet struct {
	waiter waiter

	mu       sync.Mutex
	notified map[uint64]struct{}
	closed   bool
}

// waiter is the part of a Set that depends on the kind of its sources.
type waiter interface {
	add(s PollSource, id uint64) error
	remove(s PollSource)
	// wait appends the sources that the kernel signals. It does not wait for any after interrupt.
	wait(ids []uint64) ([]uint64, error)
	interrupt()
	close() error
}

// NewPollSet returns an empty set for sources of the same kind as like.
func NewPollSet(like PollSource) (*PollSet, error) {
	s := &PollSet{waiter: make(memoryWaiter, 1), notified: make(map[uint64]struct{})}
	if k, ok := socketOf(like).(kernelSource); ok {
		w, err := k.newWaiter()
		if err != nil {
			return nil, err
		}
		s.waiter = w
	}
	return s, nil
}

// kernelSource is a source whose input the kernel signals.
type kernelSource interface{ newWaiter() (waiter, error) }

// Add makes Wait report id whenever src has input. Input that the kernel does not signal, such as data that TLS has
// buffered, is reported through the source's Notify. After an error the connection works as before.
func (s *PollSet) Add(src PollSource, id uint64) error {
	if err := s.waiter.add(socketOf(src), id); err != nil {
		return err
	}
	src.Notify(func() {
		s.mu.Lock()
		s.notified[id] = struct{}{}
		s.mu.Unlock()
		s.waiter.interrupt()
	})
	return nil
}

// Remove stops watching src. Wait may still report it.
func (s *PollSet) Remove(src PollSource) {
	src.Notify(nil)
	s.waiter.remove(socketOf(src))
}

// Wait blocks until sources may have input or have ended, and appends their numbers to ids. A number can appear twice.
//
// Errors: net.ErrClosed after Close.
func (s *PollSet) Wait(ids []uint64) ([]uint64, error) {
	ids, err := s.waiter.wait(ids)
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil, net.ErrClosed
	}
	for id := range s.notified {
		ids = append(ids, id)
	}
	clear(s.notified)
	return ids, err
}

// Close ends Wait. The set must be empty. A second call does nothing.
func (s *PollSet) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	return s.waiter.close()
}

// memoryWaiter is the waiter for sources that report all input through Notify. Its capacity is 1.
type memoryWaiter chan struct{}

// add refuses a real socket, because the kernel would signal its input and this waiter would never see that. Other
// sources need nothing, since they report through Notify.
func (w memoryWaiter) add(s PollSource, _ uint64) error {
	if _, ok := s.(kernelSource); ok {
		return errors.ErrUnsupported
	}
	return nil
}

func (w memoryWaiter) remove(PollSource) {}

func (w memoryWaiter) wait(ids []uint64) ([]uint64, error) {
	<-w
	return ids, nil
}

func (w memoryWaiter) interrupt() {
	concurrent.Wake(w)
}

func (w memoryWaiter) close() error {
	w.interrupt()
	return nil
}
