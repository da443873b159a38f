// Package logqueue keeps a log that blocks or fails from stopping the program that writes it.
//
// While the log keeps up, a write returns once its line is written, so a crash loses no line. Otherwise lines wait in
// a bounded queue, and those that do not fit are dropped and counted.
package logqueue

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"sync"
	"time"
)

const (
	// MaxBytes bounds the memory of the lines that wait.
	MaxBytes = 1 << 20
	// entryBytes is what a line takes in addition to its text.
	entryBytes = 200

	// blockedAfter is how long a line may wait before the log counts as blocked.
	blockedAfter = 5 * time.Second
	// flushTimeout is how long a blocked log can delay the exit of a program.
	flushTimeout = 2 * time.Second
	// slowFlushTimeout is the same for a log that keeps accepting lines.
	slowFlushTimeout = 20 * time.Second
	// retryEvery is how often a failed log is tried while nothing else is written.
	retryEvery = time.Second
)

// How long a write waits for the log. After one has waited in vain, none waits until the queue is empty again.
const (
	// ServerWait is short, because a server may log while it holds a lock.
	ServerWait = 10 * time.Millisecond
	// CommandWait lets a reader slow down a job that prints much, instead of losing its output.
	CommandWait = 250 * time.Millisecond
)

var errFull = errors.New("its queue is full")

// Queue is a writer that never fails, and blocks only briefly. It is safe for concurrent use.
type Queue struct {
	file *os.File // nil unless Attach made the queue
	wait time.Duration

	mu         sync.Mutex // guards the fields below
	out        io.Writer
	handler    func(io.Writer) slog.Handler // formats the report of dropped lines; nil = plain text
	entries    []entry                      // the first is being written
	size       int                          // of entries, in bytes
	idle       chan struct{}                // closed when the writing goroutine ends; nil = none runs
	behind     bool                         // writes do not wait
	failure    error                        // of the last write
	torn       bool                         // a failed write has left part of a line
	retry      *time.Timer                  // may be nil
	writes     uint64                       // that have returned
	dropped    uint64
	unreported uint64 // dropped lines that the log has not been told about
}

type entry struct {
	text   []byte
	lines  uint64 // what its loss adds to dropped
	queued time.Time
	result chan error // capacity 1
}

// New returns a queue in front of out.
func New(out io.Writer, wait time.Duration) *Queue { return &Queue{out: out, wait: wait} }

// Wrap puts a writer between the queue and its log.
func (q *Queue) Wrap(wrap func(io.Writer) io.Writer) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.out = wrap(q.out)
}

// SetFormat makes the queue report dropped lines in the format of a structured log.
func (q *Queue) SetFormat(handler func(io.Writer) slog.Handler) {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.handler = handler
}

// Write queues p as a whole, or drops it if the queue is full, and never fails. While the log keeps up, it waits until
// p is written, so that a crash loses no line. After one such wait has timed out, no write waits until the queue is
// empty again.
func (q *Queue) Write(p []byte) (int, error) {
	lines := max(1, bytes.Count(p, []byte("\n")))
	result, behind := q.add(p, uint64(lines))
	if behind {
		return len(p), nil
	}
	select {
	case <-result:
	case <-time.After(q.wait):
		q.mu.Lock()
		q.behind = len(q.entries) > 0
		q.mu.Unlock()
	}
	return len(p), nil
}

// Submit queues a line without waiting, and delivers the result of its write. The caller keeps the line, so a failure
// does not count as a drop.
func (q *Queue) Submit(line []byte) <-chan error {
	result, _ := q.add(line, 0)
	return result
}

// add queues a copy of text, or drops it if the queue is full. lines is what its loss adds to the count of dropped
// lines. behind tells the caller not to wait for the result.
func (q *Queue) add(text []byte, lines uint64) (result chan error, behind bool) {
	result = make(chan error, 1)
	q.mu.Lock()
	defer q.mu.Unlock()
	size := len(text) + entryBytes
	if len(q.entries) > 0 && q.size+size > MaxBytes {
		q.drop(lines)
		result <- errFull
		return result, true
	}
	q.entries = append(q.entries, entry{text: bytes.Clone(text), lines: lines, queued: time.Now(), result: result})
	q.size += size
	q.start()
	return result, q.behind
}

// drop counts lost lines. The caller holds mu.
func (q *Queue) drop(lines uint64) {
	q.dropped += lines
	q.unreported += lines
}

// start starts the writing goroutine, unless it runs. The caller holds mu.
func (q *Queue) start() {
	if q.idle == nil {
		q.idle = make(chan struct{})
		go q.run()
	}
}

// run is the writing goroutine. It writes the queued lines, and reports of dropped ones, until the queue is empty. If a
// report could not be written, a timer tries again later, even if nothing else is logged.
func (q *Queue) run() {
	q.mu.Lock()
	defer q.mu.Unlock()
	for {
		q.reportDrops()
		if len(q.entries) == 0 {
			break
		}
		for range len(q.entries) { // so that a log which never catches up also gets reports
			q.writeFirst()
		}
	}
	if q.unreported > 0 && q.retry == nil {
		q.retry = time.AfterFunc(retryEvery, q.tryAgain)
	}
	close(q.idle)
	q.idle, q.entries, q.behind = nil, nil, false
}

func (q *Queue) tryAgain() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.retry = nil
	q.start()
}

// writeFirst writes and removes the oldest entry. The caller holds mu.
func (q *Queue) writeFirst() {
	first := q.entries[0]
	err := q.write(first.text)
	if err != nil {
		q.drop(first.lines)
	}
	q.entries[0] = entry{}
	q.entries = q.entries[1:]
	q.size -= len(first.text) + entryBytes
	first.result <- err
}

// reportDrops tells the log how many lines it lacks. The caller holds mu.
func (q *Queue) reportDrops() {
	const message = "dropped lines that the log did not accept"
	lines := q.unreported
	if lines == 0 {
		return
	}
	var report bytes.Buffer
	if q.handler == nil {
		fmt.Fprintf(&report, "millrace: %s: %d\n", message, lines)
	} else {
		slog.New(q.handler(&report)).Error(message, "lines", lines) // no log level hides errors
	}
	if q.write(report.Bytes()) == nil {
		q.unreported -= lines
	}
}

// write writes text to the log, and records the result for Status. If the previous write failed in the middle of a
// line, a newline comes first, so that the two do not merge. The caller holds mu, which is released during the write.
func (q *Queue) write(text []byte) error {
	if q.torn {
		text = append([]byte("\n"), text...)
	}
	out := q.out
	q.mu.Unlock()
	n, err := out.Write(text)
	q.mu.Lock()
	q.writes++
	q.failure = err
	if n > 0 {
		q.torn = err != nil
	}
	return err
}

// Status is the condition of a log.
type Status struct {
	Err     error  // why it does not accept lines; nil = it does
	Dropped uint64 // lines, since the start
}

// Status returns the condition of the log. A nil queue has no trouble.
func (q *Queue) Status() Status {
	if q == nil {
		return Status{}
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	status := Status{Err: q.failure, Dropped: q.dropped}
	if len(q.entries) > 0 {
		if waited := time.Since(q.entries[0].queued); waited >= blockedAfter {
			status.Err = fmt.Errorf("a line has waited for %s", waited.Round(time.Second))
		}
	}
	return status
}

// Flush waits until the queued lines are written, before a program exits. It gives up when no write has returned for
// flushTimeout, and after slowFlushTimeout in any case, so that a blocked log cannot prevent the exit. It does nothing
// on a nil queue.
func (q *Queue) Flush() {
	if q == nil {
		return
	}
	q.mu.Lock()
	q.start()
	idle := q.idle
	q.mu.Unlock()
	for range slowFlushTimeout / flushTimeout {
		before := q.writeCount()
		select {
		case <-idle:
			return
		case <-time.After(flushTimeout):
		}
		if q.writeCount() == before {
			return
		}
	}
}

func (q *Queue) writeCount() uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.writes
}
