package storage

import (
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file preallocates the space of a file, which makes appends and flushes cheaper.
//
//	0                   appends      filled                 end
//	│ frames ──────────────▶│ zeros ────│ allocated ─────────│
//
// If producers wait for a log's flushes, its blocks are filled with zeros, because an fdatasync of previously
// written blocks changes no metadata (measured p50: 144 µs, against 220 for a growing file and 280 to 309 for
// allocated blocks). Blocks of other logs, and of those with large flushes, are only allocated, because zeros double
// the bytes that the disk writes. Both read as zeros.

const (
	// Steps double, so that a busy file is preallocated far ahead and an idle one costs little.
	firstStep   = 64 << 10 // bytes
	largestStep = 64 << 20 // bytes

	// largestFast limits the step, in bytes, of a file that grows by more than largestStep per second. Appends block
	// during an allocation, and if the file system must read a bitmap for it, that read queues behind the running flush
	// (measured: 15 stalls of 26 ms per GiB, a third of the time).
	largestFast = 256 << 20

	// largestZeros limits a step of zeros, in bytes, because the next flush has to write all of them.
	largestZeros = 4 << 20

	// zeroRate is the append rate, in bytes per second, up to which writing zeros pays off. Above it, flushes are so
	// large that their metadata does not matter, and the zeros are an extra copy (measured with producers that wait for
	// flushes: 10 in lockstep reach 2.5 M msg/s with zeros and 1.7 M with allocation; pipelined, 10.6 M and 15.8 M).
	zeroRate = 512 << 20

	// Zeros save each flush a write of metadata, but make the disk write as many extra bytes as the flush has. That never
	// pays for flushes of largeFlush bytes or more. For smaller flushes, zeros are given up only above busyRate, in bytes
	// per second, and only if the flushes take slowAheadFlush, as on a saturated disk, or are rareFlush apart, so that
	// their latency does not limit the rate.
	largeFlush                     = 256 << 10
	busyRate                       = 20 << 20
	slowAheadFlush, slowFlushBytes = time.Millisecond, 32 << 10
	rareFlush, rareFlushBytes      = 2 * time.Millisecond, 96 << 10

	// folioSize is the intended size in bytes of a file's page cache folios. Linux sizes a folio by the first write that
	// touches it. Many small folios are expensive to manage, and large ones make each later write
	// expensive.
	folioSize = 128 << 10
)

var zeros [folioSize]byte

// aheadSpace tracks how far one file is preallocated. The zero value describes an empty file.
//
// Ownership: one goroutine at a time appends or truncates, and another may call Step concurrently. Durability: none;
// any preallocated space that survives a crash reads as zeros.
type aheadSpace struct {
	mu      sync.Mutex   // orders preallocation against appends that reach the same range
	end     atomic.Int64 // end of the preallocated space; appends beyond it advance it; changed only with mu
	filled  int64        // end of the bytes written so far, frames or zeros; at most end
	step    int64        // bytes of the next step
	cuts    uint64       // a step that began before a Cut does not continue after it
	sealed  bool         // nothing more is preallocated
	sparing bool         // flushes are large, so zeros were given up to save the disk's bandwidth, and less is padded

	// since the previous step
	flushes   atomic.Int64
	flushTime atomic.Int64 // ns

	// owned by the caller of Step: the append position and the time at the previous step
	seenPos  int64
	seenTime int64
}

// Found records the size in bytes of a file that already exists. Call it before any other method.
func (s *aheadSpace) Found(size int64) { s.end.Store(size) }

// End returns the end of the preallocated space. It may run concurrently with any other method, and never waits.
func (s *aheadSpace) End() int64 { return s.end.Load() }

// Flushed counts a flush of the file. It may run concurrently with any other method.
func (s *aheadSpace) Flushed(took time.Duration) {
	s.flushes.Add(1)
	s.flushTime.Add(int64(took))
}

// Reserve records where an append will end, before it is written, so that zeros never overwrite frames. due reports
// that Step should be called.
//
// pad holds zeros up to the end of a folio that the append begins. Write it after the append in the same call, and
// do not modify it. It never extends the file. It is empty unless at least two folios are unflushed, including the
// append, so padding adds at most half to a flush. Where zeros were given up to save bandwidth, it adds at most an
// eighth.
func (s *aheadSpace) Reserve(end, unflushed int64) (pad []byte, due bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if end > s.End() {
		s.end.Store(end)
	}
	left := s.End() - end
	if end > s.filled {
		if unflushed >= 8*folioSize || unflushed >= 2*folioSize && !s.sparing {
			pad = zeros[:min((folioSize-end%folioSize)%folioSize, left)]
		}
		s.filled = end + int64(len(pad))
	}
	return pad, left < min(s.step/4, largestStep/2) || s.step == 0
}

// Covers reports whether the file is preallocated up to end.
func (s *aheadSpace) Covers(end int64) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return end <= s.End()
}

// Cut discards the space after pos. It calls truncate to truncate the file there, and no zeros are written
// meanwhile. With seal, none are written afterwards either, until Resume.
//
// Errors: that of truncate.
func (s *aheadSpace) Cut(pos int64, seal bool, truncate func() error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.end.Store(pos)
	s.filled, s.sealed = pos, s.sealed || seal
	s.cuts++
	return truncate()
}

// Pause waits for a running write, and preallocates nothing more until Resume.
func (s *aheadSpace) Pause() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sealed = true
}

// Resume allows preallocation again.
func (s *aheadSpace) Resume() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.sealed = false
}

// appendPattern describes a file's appends for Step.
type appendPattern struct {
	Pos     int64 // the current end
	Now     int64 // ns
	Limit   int64 // size in bytes beyond which nothing is preallocated
	Spare   int64 // bytes of the disk that the step may take
	Durable bool  // producers wait for the flushes
}

// Step preallocates the next range of f and returns the bytes of zeros that it wrote.
//
// Bounds: an append waits for at most one allocation or one folio of zeros. Errors: those of f; the next step
// continues after the preallocated space.
func (s *aheadSpace) Step(f vfs.File, a appendPattern) (zeroed int64, err error) {
	s.mu.Lock()
	if s.sealed {
		s.mu.Unlock()
		return 0, nil
	}
	// Zeros make small flushes faster, because those then change no metadata. The space is only allocated if flushes
	// are large, appends are fast, or nobody waits for a flush.
	large := s.largeFlushes(a.Pos, a.Now)
	rate := s.rate(a.Pos, a.Now)
	// Zeros are given up only to save bandwidth, so Reserve pads less too.
	s.sparing = large && a.Durable && rate <= zeroRate
	// With allocate, the space is only allocated. Otherwise it is filled with zeros.
	allocate, largest := large || rate > zeroRate || !a.Durable, int64(largestZeros)
	if allocate {
		largest = max(largestStep, int64(min(rate, largestFast))&^(folioSize-1))
	}
	from, cuts := s.End(), s.cuts
	to := min(from+min(max(s.step, firstStep), largest, a.Spare), a.Limit)
	// Steps double, so that a busy file is preallocated far ahead and an idle one costs little.
	s.step = max(firstStep, to-from) * 2
	if allocate && to > from {
		if err = f.Allocate(from, to-from); err == nil {
			s.end.Store(to)
		}
		s.mu.Unlock()
		return 0, err
	}
	s.mu.Unlock()
	for {
		n, err := s.zero(f, to, cuts)
		if n == 0 {
			// The disk can write the zeros before the next flush has to wait for them.
			return zeroed, errors.Join(err, f.StartWriteback(from, max(0, to-from)))
		}
		zeroed += n
	}
}

// largeFlushes reports whether the flushes since the previous step were so large that writing zeros ahead costs more
// than it saves. The constants above give the limits. It resets the counts of flushes for the next step. If no flush
// has ended since, the previous result stands.
func (s *aheadSpace) largeFlushes(pos, now int64) bool {
	n, took := s.flushes.Swap(0), s.flushTime.Swap(0)
	if n == 0 || s.seenTime == 0 {
		return s.sparing
	}
	size, apart := (pos-s.seenPos)/n, time.Duration((now-s.seenTime)/n)
	busy := float64(size) >= busyRate*apart.Seconds()
	slow := size >= slowFlushBytes && time.Duration(took/n) >= slowAheadFlush
	rare := size >= rareFlushBytes && apart >= rareFlush
	return size >= largeFlush || busy && (slow || rare)
}

// rate returns the append rate since the previous step, in bytes per second, and starts the next measurement at pos and
// now. It returns 0 at the first step, and if the clock or the file's end has gone back.
func (s *aheadSpace) rate(pos, now int64) float64 {
	moved, took := pos-s.seenPos, now-s.seenTime
	first := s.seenTime == 0
	s.seenPos, s.seenTime = pos, now
	if first || took < 0 || moved < 0 {
		return 0
	}
	return float64(moved) * 1e9 / float64(max(took, 1))
}

// zero extends the preallocated space with zeros up to the next folio boundary, but not past to, and returns their
// number. It writes only that much at a time, because appends wait meanwhile. It returns 0 if nothing is left, if the
// write failed, or if the file was paused or truncated since the step began, which cuts tells.
func (s *aheadSpace) zero(f vfs.File, to int64, cuts uint64) (int64, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	from := s.End()
	n := min(folioSize-from%folioSize, to-from)
	if s.sealed || s.cuts != cuts || n <= 0 {
		return 0, nil
	}
	if _, err := f.WriteAt(zeros[:n], from); err != nil {
		return 0, err
	}
	s.filled = s.end.Add(n)
	return n, nil
}
