package jobs

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	maxWindowMessages = 256     // that one read of a Tail takes
	maxWindowBytes    = 1 << 20 // likewise, unless it takes a single message
	tailsReadAtOnce   = 16
)

// Stamp is what a list of the newest messages knows of one before it reads the content.
type Stamp struct {
	Partition uint32
	Offset    uint64
	Time      time.Time
	Bytes     int
}

// Tail walks backwards through the messages of a partition. A log can only be read forwards, so it reads windows of
// offsets. The first has one offset. They grow as far as the size of the messages allows, and so cross what compaction
// or an abort has left empty.
type Tail struct {
	Partition     uint32
	Start, Before uint64 // the offsets that are not read yet

	width  uint64  // of the next window
	share  uint64  // of the page, if all partitions are filled evenly
	stamps []Stamp // read and not taken yet, the oldest first
}

// Next returns the offset before which a later page continues.
func (t *Tail) Next() uint64 {
	if len(t.stamps) > 0 {
		return t.newest().Offset + 1
	}
	return t.Before
}

// Ended reports whether all messages were taken.
func (t *Tail) Ended() bool { return len(t.stamps) == 0 && t.Before <= t.Start }

func (t *Tail) newest() Stamp { return t.stamps[len(t.stamps)-1] }

// needsRead reports whether the next message is unknown.
func (t *Tail) needsRead() bool { return len(t.stamps) == 0 && t.Before > t.Start }

// NewestPage selects the newest messages of a topic.
type NewestPage struct {
	Client   *client.Client
	Topic    string
	Limit    int
	MaxBytes int           // the page ends once its messages have so many
	Patience time.Duration // after which no further read starts
}

// Take removes the newest messages from tails and returns them, the newest first. It reads little more than it returns,
// however unevenly the partitions are filled.
func (p NewestPage) Take(ctx context.Context, tails []*Tail) (page []Stamp, err error) {
	for _, t := range tails {
		t.width, t.share = 1, uint64(p.Limit/len(tails)+1)
	}
	began, bytes := time.Now(), 0
	// The first windows are read however long that takes, so that every page moves the cursor.
	if err := p.readWindows(ctx, tails, func() bool { return false }); err != nil {
		return nil, err
	}
	late := func() bool { return time.Since(began) > p.Patience }
	for {
		if unknown := slices.ContainsFunc(tails, (*Tail).needsRead); unknown {
			if late() {
				return page, nil
			}
			if err := p.readWindows(ctx, tails, late); err != nil {
				return nil, err
			}
			continue
		}
		t := withNewest(tails)
		if t == nil || len(page) == p.Limit || bytes >= p.MaxBytes {
			return page, nil
		}
		page, bytes = append(page, t.newest()), bytes+t.newest().Bytes
		t.stamps = t.stamps[:len(t.stamps)-1]
	}
}

// withNewest returns the tail whose next message is the newest, or nil if none has one.
func withNewest(tails []*Tail) (best *Tail) {
	for _, t := range tails {
		if len(t.stamps) > 0 && (best == nil || !t.newest().Time.Before(best.newest().Time)) {
			best = t
		}
	}
	return best
}

// readWindows reads one window of each tail that needs it, until it is late.
func (p NewestPage) readWindows(ctx context.Context, tails []*Tail, late func() bool) error {
	wanted := slices.DeleteFunc(slices.Clone(tails), func(t *Tail) bool { return !t.needsRead() })
	failures := make([]error, len(wanted))
	concurrent.Range(len(wanted), tailsReadAtOnce, func(i int) {
		if !late() {
			failures[i] = p.readWindow(ctx, wanted[i])
		}
	})
	return cmp.Or(failures...)
}

// readWindow reads the offsets just before t.Before. If they hold too much, it only narrows the window.
func (p NewestPage) readWindow(ctx context.Context, t *Tail) error {
	width := min(t.width, t.Before-t.Start)
	from := t.Before - width
	w, err := p.readStamps(ctx, t.Partition, from, t.Before)
	outside, isProtocolError := errors.AsType[*protocol.Error](err)
	switch trimmed := isProtocolError && outside.Code == protocol.OffsetOutOfRange && outside.From > from; {
	case trimmed:
		t.Start = outside.From
	case err != nil:
		return err
	case w.overflows():
		excess := w.stamps[len(w.stamps)-1].Offset
		t.width = min(excess-from, (t.Before-excess+1)/2)
		t.share = 0 // or the window would jump back to the same messages
	default:
		// Aim at half of the limit, so that somewhat larger messages do not overflow the next window.
		fitting := width * (maxWindowBytes / 2) / uint64(w.bytes+1)
		wanted := max(2*width, min(t.share, maxWindowMessages))
		t.stamps, t.Before, t.width = w.stamps, from, max(1, min(wanted, fitting))
	}
	return nil
}

// window is the result of one read.
type window struct {
	stamps []Stamp
	bytes  int
}

func (w *window) overflows() bool {
	return len(w.stamps) > maxWindowMessages || len(w.stamps) > 1 && w.bytes > maxWindowBytes
}

// readStamps reads the messages of [from, to), and stops at the one with which the window overflows.
func (p NewestPage) readStamps(ctx context.Context, partition uint32, from, to uint64) (w window, err error) {
	for r, err := range p.Client.Read(ctx, p.Topic, client.OfPartition(partition), client.From(protocol.At(from)),
		client.Until(protocol.At(to)), client.SkipCorrupt(), client.CreditBytes(readAhead), client.ReuseBuffers()) {
		if _, damaged := errors.AsType[*client.CorruptError](err); damaged { // the other messages can still be listed
			continue
		}
		if err != nil {
			return window{}, err
		}
		size := len(r.Key) + len(r.Headers) + len(r.Value)
		w.stamps = append(w.stamps, Stamp{partition, r.Offset, r.Time(), size})
		w.bytes += size
		if w.overflows() {
			break
		}
	}
	return w, nil
}
