// Package scan reads and verifies the frames of a segment, and decides where the log continues after damage.
package scan

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/index"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// Scan verifies the frames of one segment.
//
// A hole is a range without intact frames. If the header at the start of a hole still gives the frame's
// size, and the frame with the index after next begins there, the log continues at that frame. Otherwise
// the rest of the file is searched for chains of intact frames that can follow the last intact one.
//
// A message body can contain such a chain, and damage to that message's header exposes it. The scan
// therefore takes the largest set of chains that are in order with each other, and accepts it only if it
// reaches the end of the data or is longer than any message. Chains that are not accepted still count
// in Claims, so that recovery does not truncate data that they say was durable.
//
// Ownership: one goroutine; read the fields after Run has returned. Bounds: a window of scan.WindowStep
// or the largest frame, 4,096 chains, and hashing of four times the file plus 256 MiB.
type Scan struct {
	Pos     int64  // of the next frame
	Last    Mark   // after the last intact frame
	First   uint64 // append time of the first frame, ns since 1970
	Frames  int64
	Records int64

	Committed uint64 // highest index that any frame says was durable
	Holes     []Hole
	Budget    int64  // bytes that may still be hashed in search of frames after holes
	GaveUp    bool   // the budget ran out
	Claims    uint64 // highest index said to be durable by frames that may not belong to the log

	// Entries is called for every frame, with its position and block flags. Set it before Run.
	Entries func(index.Entry) error

	w    *Window
	file vfs.File
	at   Cursor       // Pos and Last, with the term
	plan []frameChain // the accepted chains, for the current hole and later ones
}

// Mark is the position after a frame.
type Mark struct {
	Offset uint64 // the next one
	Index  uint64 // of the frame
	Pos    int64
	TS     uint64 // append time of the frame, ns since 1970
}

// Hole is a range without intact frames. It ends at an intact frame or at the end of the file.
type Hole struct {
	Pos, End int64
	Before   Mark   // after the last intact frame
	Next     uint64 // base offset of the first intact frame after; 0 with Tail
	Why      error
	Tail     bool // no intact frame follows
}

// New returns the scan of the first size bytes of a segment.
func New(f vfs.File, size int64, base, firstIndex uint64) *Scan {
	return &Scan{w: NewWindow(f, size), file: f, Last: Mark{Offset: base, Index: firstIndex - 1}, Budget: 4*size + 256<<20}
}

// AllowGaps marks the segment as compacted: frames may be missing before the last one, which has the given
// index and ends at offset. Bytes that are not an intact frame are still a hole.
func (s *Scan) AllowGaps(offset, index uint64) {
	s.at.Compacted, s.at.End = true, &End{Index: index, Offset: offset}
}

// FrameAt returns the frame at pos if it is complete and its checksum is valid, and otherwise the reason.
func (s *Scan) FrameAt(pos int64) (f protocol.Frame, why, err error) { return s.w.FrameAt(pos) }

// Run walks the file. It ends without a hole when zeros follow the last frame up to the end of the file.
func (s *Scan) Run() error {
	defer s.w.Release()
	s.at.Pos, s.at.Index, s.at.Offset, s.at.Time = s.Pos, s.Last.Index, s.Last.Offset, s.Last.TS
	for s.Pos < s.w.Size {
		f, why, err := s.w.FrameAt(s.Pos)
		if err != nil {
			return err
		}
		if f != nil {
			why = s.at.Check(f, false)
		}
		if why == nil {
			if err := s.accept(f); err != nil {
				return err
			}
			continue
		}
		more, err := s.skipHole(why)
		if err != nil || !more {
			return err
		}
	}
	return nil
}

// accept adds f, the frame at s.Pos, to the scan's results and advances past it.
func (s *Scan) accept(f protocol.Frame) error {
	if s.Frames == 0 {
		s.First = f.Header().Timestamp()
	}
	if s.Entries != nil {
		e := index.Entry{Offset: f.Header().Offset(), Index: f.Index(), Pos: s.Pos, TS: f.Header().Timestamp(), Flags: index.Flags(f.Header(), index.PreludeOf(f))}
		if err := s.Entries(e); err != nil {
			return err
		}
	}
	s.at.Advance(f)
	s.Pos = s.at.Pos
	s.Last = Mark{Offset: s.at.Offset, Index: s.at.Index, Pos: s.Pos, TS: s.at.Time}
	s.Committed = max(s.Committed, f.Settled())
	s.Frames++
	if !s.at.Compacted { // the header of a compacted frame also counts the records that were removed from it
		s.Records += int64(f.Header().RecordCount())
	} else {
		s.Records += int64(f.Live())
	}
	return nil
}

// skipHole records the hole at s.Pos and moves to the next frame that can continue the log. more is false if there is
// none.
func (s *Scan) skipHole(why error) (more bool, err error) {
	next, data, err := s.resync(s.Pos)
	if err != nil {
		return false, err
	}
	h := Hole{Pos: s.Pos, End: next, Before: s.Last, Why: why}
	if next < 0 {
		if data < 0 { // only zeros: the preallocated space after the last frame
			return false, nil
		}
		h.End, h.Tail = data+1, true
		s.Holes = append(s.Holes, h)
		return false, nil
	}
	f, _, err := s.w.FrameAt(next)
	if err != nil {
		return false, err
	}
	h.Next = f.Header().Offset()
	s.Holes = append(s.Holes, h)
	s.Pos, s.at.Pos = next, next
	return true, s.accept(f)
}

// frameChain is a sequence of adjacent, intact and ordered frames after a hole.
type frameChain struct {
	at, end      int64
	first, last  Mark // of its first frame, and after its last one
	term         [2]uint32
	durableIndex uint64 // highest index that its frames say was durable
	reachesEnd   bool   // it reaches the end of the data
}

// precedes reports whether b can come after a in one log.
func (a *frameChain) precedes(b *frameChain) bool {
	return a.last.Index < b.first.Index && a.last.Offset <= b.first.Offset && a.last.TS <= b.first.TS && a.term[1] <= b.term[0]
}

// maxChains limits the chains of one search. The scan gives up on a file with more.
const maxChains = 4096

// resync finds the frame at which the log continues after the unreadable bytes at pos, and returns its position, or
// −1. It first trusts the damaged frame's own header, then uses the result of an earlier search, and otherwise
// searches the rest of the file. Frames found by a search could be part of a message's body, so they count only if they
// reach the end of the data or are longer than any message.
//
// If there is no such frame, data is the position of the last nonzero byte from pos on, or −1 if all are zero.
func (s *Scan) resync(pos int64) (next, data int64, err error) {
	next, err = s.resyncByHeader(pos)
	if err != nil || next >= 0 {
		return next, next, err
	}
	// An earlier search has already found the chain of frames that follows this position.
	if len(s.plan) > 1 && s.plan[0].end == pos {
		s.plan = s.plan[1:]
		return s.plan[0].at, s.plan[0].end, nil
	}
	chains, data, err := s.search(pos)
	if err != nil || s.GaveUp || len(chains) == 0 {
		return -1, data, err
	}
	best, size := bestChains(chains)
	if !best[len(best)-1].reachesEnd && size <= protocol.MaxDataFrame {
		// The chains are not accepted. If they are real, they show that data was durable, so recovery must not truncate
		// it.
		for i := range chains {
			s.Claims = max(s.Claims, chains[i].durableIndex)
		}
		return -1, data, nil
	}
	s.plan = best
	return best[0].at, data, nil
}

// resyncByHeader returns the end of the damaged frame at pos according to its own header, provided that the frame
// expected after it begins there. Otherwise it returns −1.
func (s *Scan) resyncByHeader(pos int64) (int64, error) {
	b, err := s.w.Bytes(pos, protocol.HeaderSize)
	if err != nil {
		return -1, err
	}
	n, why := protocol.SizeStored(b, protocol.MaxDataFrame)
	if why != nil || n == 0 || pos+int64(n) >= s.w.Size {
		return -1, nil
	}
	f, why, err := s.w.FrameAt(pos + int64(n))
	if err != nil || why != nil {
		return -1, err
	}
	expected := s.Last.Index + 2 // the damaged frame has the index in between
	follows := f.Index() == expected || s.at.Compacted && f.Index() > expected
	if !follows || s.at.Check(f, true) != nil {
		return -1, nil
	}
	return pos + int64(n), nil
}

// search looks through the rest of the file after pos for chains, which are runs of adjacent intact frames that could
// continue the log. data is the position of the last nonzero byte that it saw. It sets GaveUp if it runs out of its
// budget for hashing, or finds more than maxChains.
func (s *Scan) search(pos int64) (chains []frameChain, data int64, err error) {
	search := Search{Window: s.w, File: s.file, Budget: s.Budget}
	for len(chains) <= maxChains {
		at, f, err := search.Next(&s.at, pos)
		if err != nil {
			return nil, -1, err
		}
		if f == nil {
			break
		}
		l, err := s.followChain(at, f, &search)
		if err != nil {
			return nil, -1, err
		}
		chains, pos = append(chains, l), l.end
		search.DataEnd = max(search.DataEnd, l.end)
	}
	s.Budget, s.GaveUp = search.Budget, s.GaveUp || search.Budget < 0 || len(chains) > maxChains
	return chains, search.DataEnd - 1, nil
}

// bestChains returns the subset of chains that are in order with each other and have the most bytes, and that size. It
// is a longest-path search: ways[i] has the size of the best sequence that ends with chain i, and the chain before i in
// it.
func bestChains(chains []frameChain) (best []frameChain, size int64) {
	type way struct {
		size int64
		from int
	}
	ways := make([]way, len(chains))
	end := 0
	for i := range chains {
		ways[i] = way{0, -1}
		for k := range i {
			if chains[k].precedes(&chains[i]) && ways[k].size > ways[i].size {
				ways[i] = way{ways[k].size, k}
			}
		}
		ways[i].size += chains[i].end - chains[i].at
		if ways[i].size >= ways[end].size {
			end = i
		}
	}
	for i := end; i >= 0; i = ways[i].from {
		best = append(best, chains[i])
	}
	slices.Reverse(best)
	return best, ways[end].size
}

// followChain follows the frames from f, which is at position at, for as long as they are intact and in order.
func (s *Scan) followChain(at int64, f protocol.Frame, search *Search) (l frameChain, err error) {
	l = frameChain{at: at, first: Mark{Offset: f.Header().Offset(), Index: f.Index(), TS: f.Header().Timestamp()}}
	l.term[0] = f.Term()
	c := s.at
	c.Pos = at
	for f != nil {
		l.durableIndex = max(l.durableIndex, f.Settled())
		c.Advance(f)
		if f, err = s.successor(&c, search); err != nil {
			return frameChain{}, err
		}
	}
	l.end, l.last, l.term[1] = c.Pos, Mark{Offset: c.Offset, Index: c.Index, Pos: c.Pos, TS: c.Time}, c.Term
	l.reachesEnd, err = s.w.Zeros(c.Pos)
	return l, err
}

// successor returns the frame at c if it is intact and in order, and charges the search for hashing it.
func (s *Scan) successor(c *Cursor, search *Search) (protocol.Frame, error) {
	b, err := s.w.Bytes(c.Pos, protocol.HeaderSize)
	if err != nil {
		return nil, err
	}
	if n, why := protocol.SizeStored(b, protocol.MaxDataFrame); why == nil {
		search.Budget -= int64(n)
	}
	if search.Budget < 0 {
		return nil, nil
	}
	f, why, err := s.w.FrameAt(c.Pos)
	if err != nil || why != nil || c.Check(f, false) != nil {
		return nil, err
	}
	return f, nil
}
