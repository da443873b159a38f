package serve

import (
	"io"
	"log/slog"
	"strings"
	"sync"
	"time"
)

// This file adds to a broker's log a level that can be changed temporarily, and a buffer of recent lines.

// Limits of the lines that are kept.
const (
	maxJournalLines = 1000
	maxJournalLine  = 1024 // bytes; longer lines are truncated
)

// Journal is the writer and the level of a slog handler, which writes one line per call.
//
// Ownership: safe for concurrent use. Bounds: maxJournalLines lines of maxJournalLine bytes. Each line is first passed unchanged to
// the underlying writer.
type Journal struct {
	slog.LevelVar

	next io.Writer

	mu         sync.Mutex  // guards the fields below
	lines      []string    // ring buffer
	count      uint64      // total lines written, and the number of the last one
	configured slog.Level  // log.level
	until      time.Time   // when the configured level returns; zero = not scheduled
	timer      *time.Timer // restores the configured level; may be nil
	now        func() time.Time
}

// NewJournal returns a journal that wraps a writer.
func NewJournal(next io.Writer, level slog.Level, now func() time.Time) *Journal {
	j := &Journal{next: next, configured: level, now: now}
	j.LevelVar.Set(level)
	return j
}

// Write records one line.
func (j *Journal) Write(p []byte) (int, error) {
	line := strings.TrimSuffix(string(p[:min(len(p), maxJournalLine)]), "\n")
	j.mu.Lock()
	if len(j.lines) < maxJournalLines {
		j.lines = append(j.lines, line)
	} else {
		j.lines[j.count%maxJournalLines] = line
	}
	j.count++
	j.mu.Unlock()
	return j.next.Write(p)
}

// After returns a limited number of the lines after a line number, oldest first, with the number of the last one and
// whether more follow. Lines that are no longer buffered are omitted.
func (j *Journal) After(number uint64, most int) (lines []string, last uint64, more bool) {
	j.mu.Lock()
	defer j.mu.Unlock()
	first := j.count - uint64(len(j.lines)) // number of the line before the oldest one
	last = min(max(number, first), j.count)
	for last < j.count && len(lines) < most {
		lines = append(lines, j.lines[last%maxJournalLines])
		last++
	}
	return lines, last, last < j.count
}

// Configure sets the configured level, and ends a temporary one.
func (j *Journal) Configure(level slog.Level) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.stop()
	j.configured = level
	j.LevelVar.Set(level)
}

// For sets the level for a duration, after which the configured one applies again; 0 = until it is set again.
func (j *Journal) For(level slog.Level, d time.Duration) {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.stop()
	j.LevelVar.Set(level)
	if d <= 0 {
		return
	}
	j.until = j.now().Add(d)
	var timer *time.Timer
	timer = time.AfterFunc(d, func() { j.over(&timer) })
	j.timer = timer
}

// over restores the configured level, unless the level was set again meanwhile.
func (j *Journal) over(timer **time.Timer) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.timer == *timer { // read under mu, because the timer can fire before For has stored it
		j.stop()
		j.LevelVar.Set(j.configured)
	}
}

// stop cancels the timer. The caller holds mu.
func (j *Journal) stop() {
	if j.timer != nil {
		j.timer.Stop()
	}
	j.timer, j.until = nil, time.Time{}
}

// State returns the current level, the configured one, and the time until that applies again; 0 = no time is set.
func (j *Journal) State() (now, configured slog.Level, left time.Duration) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.timer != nil {
		left = max(j.until.Sub(j.now()), time.Millisecond)
	}
	return j.LevelVar.Level(), j.configured, left
}
