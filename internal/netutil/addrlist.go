package netutil

import (
	"context"
	"errors"
	"net"
	"strings"
	"time"
)

// This file handles a comma-separated list of the addresses of a cluster's nodes: it splits the list and
// connects to the first node that answers.

// DialStagger is how long an attempt runs alone before the next address is tried beside it.
const DialStagger = 250 * time.Millisecond

// ProgressCheck is the interval at which an attempt that has outlasted its time is checked for progress.
const ProgressCheck = 50 * time.Millisecond

// SplitAddrs returns the addresses of a list, without spaces around them and without empty entries. A text that has no
// address is returned unchanged as the only one, for the caller to refuse.
func SplitAddrs(list string) (addrs []string) {
	for entry := range strings.SplitSeq(list, ",") {
		if addr := strings.TrimSpace(entry); addr != "" {
			addrs = append(addrs, addr)
		}
	}
	if addrs == nil {
		return []string{list}
	}
	return addrs
}

// AllAddrs reports whether every address of a list satisfies f.
func AllAddrs(list string, f func(addr string) bool) bool {
	for _, addr := range SplitAddrs(list) {
		if !f(addr) {
			return false
		}
	}
	return true
}

// Race describes attempts to connect to one of several addresses.
type Race[C any] struct {
	Addrs   []string
	First   int                                               // index of the address that is tried first
	Connect func(ctx context.Context, addr string) (C, error) // must return soon after ctx ends
	Discard func(C)                                           // closes a connection that was not the first
	Final   func(error) bool                                  // reports an error that every node would give; nil = none

	// Progressing postpones the next attempt for as long as it reports that a running one is only slow. It may be nil.
	Progressing func() bool
}

// Run tries the addresses in order. The next attempt starts when one fails or after DialStagger, so a node that accepts
// connections and never answers costs no more than that. It returns the first connection and the index of its address.
//
// Errors: a final error alone, otherwise those of all attempts, joined.
func (r Race[C]) Run(ctx context.Context) (conn C, index int, err error) {
	nth := func(i int) int { return (r.First + i) % len(r.Addrs) }
	conn, index, err = race(ctx, len(r.Addrs), DialStagger, func(ctx context.Context, i int) (C, error) { return r.Connect(ctx, r.Addrs[nth(i)]) }, r.Discard, r.Final, r.Progressing)
	if len(r.Addrs) > 0 {
		index = nth(index)
	}
	return conn, index, err
}

// race implements Race.Run for n numbered attempts. It starts one at a time: the next follows after stagger or a
// failure, unless progressing asks to wait. The first success or final error ends it. Before it returns, it cancels the
// other attempts and discards the connections that they still make.
func race[C any](ctx context.Context, n int, stagger time.Duration, attempt func(context.Context, int) (C, error), discard func(C), final func(error) bool, progressing func() bool) (conn C, index int, err error) {
	if n == 1 {
		conn, err = attempt(ctx, 0)
		return conn, 0, err
	}
	type result struct {
		conn  C
		index int
		err   error
	}
	results := make(chan result, n)
	started, failures := 0, []error(nil)
	ctx, cancel := context.WithCancel(ctx)
	running := 0
	// On return, wait for the cancelled attempts, and discard the connections of those that still succeed.
	defer func() {
		cancel()
		for range running {
			if late := <-results; late.err == nil {
				discard(late.conn)
			}
		}
	}()
	next := time.NewTimer(stagger)
	defer next.Stop()
	for len(failures) < n {
		// Start the next attempt, unless a running one is making progress. In that case, look again shortly.
		if started < n && running > 0 && progressing != nil && progressing() {
			next.Reset(ProgressCheck)
		} else if started < n {
			i := started
			started, running = started+1, running+1
			go func() {
				c, err := attempt(ctx, i)
				results <- result{c, i, err}
			}()
			next.Reset(stagger)
		}
		select {
		case <-next.C:
		case got := <-results:
			running--
			if got.err == nil || final != nil && final(got.err) {
				return got.conn, got.index, got.err
			}
			failures = append(failures, got.err)
		}
	}
	return conn, 0, errors.Join(failures...)
}

// Dial connects to the first address of a list that accepts.
func Dial(ctx context.Context, list string, dial func(ctx context.Context, addr string) (net.Conn, error)) (net.Conn, error) {
	conn, _, err := Race[net.Conn]{Addrs: SplitAddrs(list), Connect: dial, Discard: func(c net.Conn) { c.Close() }}.Run(ctx)
	return conn, err
}

// ConnectError is a failure to connect to an address or to a list of them.
type ConnectError struct {
	Addr string
	Err  error
}

// Prefix returns the part of the error's text that precedes the cause.
func (e *ConnectError) Prefix() string { return "connect to " + e.Addr + ": " }

// Error names the address and the cause.
func (e *ConnectError) Error() string { return e.Prefix() + e.Err.Error() }

// Unwrap returns the cause.
func (e *ConnectError) Unwrap() error { return e.Err }
