// Package reader implements reading a topic, on a dedicated connection, for package client.
//
// A table loads again when it meets a gap from compaction after its first load. A table that keeps up meets no gaps, so
// this needs no clock. An interrupted load accepts gaps for half of delete_retention, because a rolling restart could
// otherwise keep a large table from ever loading.
package reader

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
)

var errMissing = errors.New("the records are missing")

// MinCredit is the smallest credit window of a partition, in bytes.
const MinCredit = 64 << 10

// Config configures a read.
type Config struct {
	Topic       string
	From        protocol.Position
	To          protocol.Position
	Bounded     bool // stop at To; false = follow the topic
	Partition   uint32
	One         bool   // only Partition; false = all
	Credit      int    // bytes that the broker may send ahead
	MaxRecords  uint64 // 0 = no limit
	SkipCorrupt bool   // continue after damaged records
	History     bool   // include the archive
	QueueOnly   bool   // include the messages that are meant for one queue
	Reuse       bool   // a record is valid only until the next iteration
	Follower    bool   // read from the replicas on the connected node

	// CaughtUp is called when all partitions have been read to the end that they had at the start. It excludes Bounded.
	CaughtUp func()

	// Stale is for a reader that keeps a copy of the topic, and needs CaughtUp. It is called at each interruption, and
	// CaughtUp is then called again. The read fails with ErrOvertaken if it may have missed a tombstone.
	Stale func(cause error)

	// Accept, which Stale needs, may refuse the topic's settings with a *protocol.Error before the first record.
	Accept func(protocol.TopicSettings) error

	// ExpireAt, unless it is nil, holds when the record that is being yielded expires, in ns since 1970, or 0.
	ExpireAt *uint64
}

// output turns each decoded record into what the application gets.
type output[R any] struct {
	rec    wire.Record // refers to the reader's buffers
	as     func(*wire.Record) *R
	reused *R // rec as the application's type; nil unless Config.Reuse is set
	copier wire.Copier
}

func newOutput[R any](cfg *Config, as func(*wire.Record) *R) *output[R] {
	out := &output[R]{rec: wire.Record{Topic: cfg.Topic}, as: as}
	if cfg.Reuse {
		out.reused = as(&out.rec)
	}
	return out
}

// record returns the record that was decoded last.
func (o *output[R]) record() *R {
	if o.reused != nil {
		return o.reused
	}
	return o.as(o.copier.Copy(&o.rec))
}

// Records iterates over records; see client.Client.Read. as converts a record to the application's type, which saves a
// second iterator around this one.
func Records[R any](ctx context.Context, peer *wire.Peer, cfg *Config, as func(*wire.Record) *R) iter.Seq2[*R, error] {
	return func(yield func(*R, error) bool) {
		r := newReader(ctx, peer, cfg)
		defer r.disconnect()
		out := newOutput(cfg, as)
		for {
			p, f, err := r.next()
			// After the frame that next has returned, take the fast path for any simple frames that follow it.
			if err == nil {
				err = yieldRecords(r, p, f, out, yield)
			}
			if err == nil {
				err = yieldSimple(r, p, out, yield)
			}
			switch {
			case err == nil:
			case errors.Is(err, io.EOF):
				return
			case !yield(nil, err) || !r.canContinue(err):
				return
			}
		}
	}
}

// yieldRecords yields the records of f that lie between p.next and p.stop.
//
// Errors: io.EOF if the application left the loop or MaxRecords is reached; *wire.CorruptError.
func yieldRecords[R any](r *reader, p *part, f protocol.Frame, out *output[R], yield func(*R, error) bool) error {
	if at := r.cfg.ExpireAt; at != nil {
		*at = f.Prelude().ExpireAt
		defer func() { *at = 0 }() // simple frames have no expiry
	}
	lane := wire.LaneIn(f)
	_, end := f.Span()
	from, stop := p.next, p.stop
	p.next = min(end, stop)
	it, rec := protocol.Records(f), &out.rec
	for it.NextInto(&rec.Record) {
		if rec.Offset+uint64(rec.Span) <= from {
			continue
		}
		if rec.Offset >= stop {
			break
		}
		rec.Partition, rec.Lane = p.number, lane
		if !yield(out.record(), nil) {
			return io.EOF
		}
		if r.read++; r.read == r.cfg.MaxRecords {
			return io.EOF
		}
	}
	if err := it.Err(); err != nil {
		return &wire.CorruptError{Topic: r.cfg.Topic, Partition: p.number, From: from, To: p.next, Err: err}
	}
	return nil
}

// Frames iterates over the frames of one partition; see client.Client.Frames.
func Frames(ctx context.Context, peer *wire.Peer, cfg *Config) iter.Seq2[protocol.Frame, error] {
	return func(yield func(protocol.Frame, error) bool) {
		r := newReader(ctx, peer, cfg)
		r.raw, r.decompressor.seals = true, true
		defer r.disconnect()
		for {
			p, f, err := r.next()
			switch {
			case err == nil:
				base, end := f.Span()
				r.read += min(end, p.stop) - max(base, p.next)
				p.next = min(end, p.stop)
				if !yield(f, nil) || r.cfg.MaxRecords != 0 && r.read >= r.cfg.MaxRecords {
					return
				}
			case errors.Is(err, io.EOF):
				return
			case !yield(nil, err) || !r.canContinue(err):
				return
			}
		}
	}
}

// part is one partition of a read.
type part struct {
	number  uint32
	conn    *wire.Conn // the connection that carries handle and sub
	handle  uint32
	sub     uint32 // subscription id on the current connection; 0 = none
	from    protocol.Position
	started bool   // next and stop were resolved
	next    uint64 // first offset not yet read
	stop    uint64 // protocol.NoStop = follow
	window  uint64 // credit window, bytes
	owed    uint64 // bytes consumed and not yet credited
	damage  wire.Damage
	done    bool

	phase    phase
	round    round
	required uint64 // while it loads: the end of all its messages, also of those behind an open transaction
	heldBack bool   // the last round has stopped before that
	// exposedAt is when the load began, or when the partition was last followed. An unread tombstone of a key that was
	// read can only have been compacted since then, and stays for delete_retention from that moment.
	exposedAt time.Time

	resubscribe func() // subscribes again on the same connection
	shares      bool   // other partitions are read at the same time
	backoff     wire.Backoff
	failedAt    uint64    // next, when it was last suspended
	resumeAt    time.Time // while it is suspended

	epoch    uint32 // the log's epoch at the last subscribe
	lastEnd  uint64 // offset after the last frame received; 0 = none
	lastTime uint64 // append time of that frame, ns since 1970
}

// reader is one running Read or Frames.
//
// Ownership: the goroutine that runs the application's loop.
type reader struct {
	peer *wire.Peer
	ctx  context.Context
	cfg  *Config
	raw  bool // frames are not decoded here

	conn    *wire.Conn    // nil = not connected
	connSet *wire.ConnSet // conn, and the connections to other leaders
	inbox   *wire.Inbox
	parts   []*part          // nil = not known yet
	subs    map[uint32]*part // by subscription id on the current connection
	read    uint64           // number of records read
	backoff wire.Backoff
	current bool // Config.CaughtUp was called, and Config.Stale was not called since

	described bool          // learnSettings has had its answer
	grace     time.Duration // how long a tombstone is sure to stay after it was compacted

	suspended []*part // the partitions that cannot be read now, while the others go on

	interrupted   *part // the partition whose subscription the broker has ended last, until its data arrives again
	interruptedAt time.Time

	topic      wire.Identity
	growth     wire.Growth
	growthTick <-chan time.Time // wakes a following reader to check for new partitions

	pieces  []wire.Piece // taken from the inbox
	at      int          // index of the current piece
	part    *part        // partition of the current piece
	pos     int          // bytes consumed of the current piece
	lastSub uint32

	decompressor decompressor
}

func newReader(ctx context.Context, peer *wire.Peer, cfg *Config) *reader {
	return &reader{peer: peer, ctx: ctx, cfg: cfg, backoff: peer.NewBackoff(), decompressor: decompressor{poison: peer.Poison}}
}

// canContinue reports whether the reader continues after it has yielded err.
func (r *reader) canContinue(err error) bool {
	var damage *wire.CorruptError
	return r.cfg.SkipCorrupt && errors.As(err, &damage) && r.ctx.Err() == nil
}

// next returns the next data frame with records to read, and its partition. The caller advances the partition's next
// offset.
//
// Errors: io.EOF at the end; those of Read.
func (r *reader) next() (*part, protocol.Frame, error) {
	for {
		if r.at == len(r.pieces) {
			if err := r.fetchPieces(); err != nil {
				return nil, nil, err
			}
			continue
		}
		pc := &r.pieces[r.at]
		if r.pos == 0 {
			r.part = r.subs[pc.Sub]
		}
		p := r.part
		if p == nil || p.done { // the piece belongs to an ended subscription
			r.finish(pc, p)
			continue
		}
		if pc.Err != nil {
			err := r.handleEnd(p, pc.Err)
			r.finish(pc, p)
			if err != nil {
				return nil, nil, err
			}
			continue
		}
		// The piece is used up. The last piece of a run may also say that the partition has been read to its end.
		if r.pos == len(pc.Data) {
			over := pc.Last && pc.Flags&protocol.DeliverDone != 0
			end := pc.End // finish clears the piece
			r.finish(pc, p)
			if r.cfg.CaughtUp == nil {
				p.done = p.done || over
			} else if over {
				p.round.delivered, p.round.end = true, end
			}
			continue
		}
		size, bad := pc.Check(r.pos)
		if bad != nil {
			if err := r.handleDamage(p, pc, bad); err != nil {
				return nil, nil, err
			}
			continue
		}
		f := protocol.Frame(pc.Data[r.pos : r.pos+size])
		if err := r.checkGap(p, pc, f); err != nil {
			return nil, nil, err // if the reader continues, it gets f next
		}
		r.pos += size
		if r.passOver(p, f) {
			continue
		}
		if wire.CodecOf(f) != 0 {
			var err error
			if f, err = r.decode(p, f, pc.Data[r.pos:]); err != nil {
				return nil, nil, err
			}
		}
		p.remember(f)
		return p, f, nil
	}
}

// handleDamage handles the frame at the reader's position, which has failed verification with cause.
//
// Errors: *wire.CorruptError, once it is known which records are lost.
func (r *reader) handleDamage(p *part, pc *wire.Piece, cause error) error {
	switch d := p.damage.Met(cause, pc.Data[r.pos:], pc.Last, p.next, pc.End); d.Remedy {
	case wire.Refetch:
		r.disconnect()
	case wire.SkipFrame:
		r.pos += d.Bytes
	case wire.GiveUp:
		defer r.disconnect()
		return r.lose(p, d.LostTo, cause)
	}
	return nil
}

// checkGap reports the records that are missing before the intact frame f as damage, unless the broker has announced
// gaps from compaction and no damaged frame was skipped.
//
// Errors: *wire.CorruptError; ErrOvertaken.
func (r *reader) checkGap(p *part, pc *wire.Piece, f protocol.Frame) error {
	skippedDamage := p.damage.Passed()
	base, _ := f.Span()
	missing := base > p.next && p.next < p.stop
	compacted := skippedDamage == nil && pc.Flags&protocol.DeliverGaps != 0
	if compacted && r.cfg.CaughtUp != nil {
		return r.checkCompaction(p, pc, f)
	}
	if !missing || compacted {
		return nil
	}
	return r.lose(p, min(base, p.stop), cmp.Or(skippedDamage, errMissing))
}

// lose moves a partition on to an offset, and returns the error for the records before it.
func (r *reader) lose(p *part, to uint64, cause error) error {
	lost := &wire.CorruptError{Topic: r.cfg.Topic, Partition: p.number, From: p.next, To: to, Err: cause}
	p.next = to
	return lost
}

// passOver reports whether f has no records to read: it is the broker's own, outside the range to read, or meant for
// one queue. The records of the last kind count as read.
func (r *reader) passOver(p *part, f protocol.Frame) bool {
	base, end := f.Span()
	if f.Opcode() != 0 || end <= p.next || base >= p.stop {
		return true
	}
	if r.cfg.QueueOnly || !flow.QueueOnly(f) {
		return false
	}
	p.next = min(end, p.stop)
	p.remember(f)
	return true
}

// remember keeps the end and the time of the last frame, for ifSameLog after a reconnect.
func (p *part) remember(f protocol.Frame) {
	_, p.lastEnd = f.Span()
	p.lastTime = f.Header().Timestamp()
}

// decode returns the decompressed form of a frame that has a codec, which is valid until the next frame. following
// is the data after the frame, which may be decompressed ahead in parallel. A codec of the application's own is passed
// through by Frames, and is an error for Read. A frame that fails to decompress is reported as damage and skipped.
func (r *reader) decode(p *part, f protocol.Frame, following []byte) (protocol.Frame, error) {
	base, end := f.Span()
	builtInCodec := f.Compressed()
	if !builtInCodec {
		if r.raw { // the application decodes its own codec
			return f, nil
		}
		return nil, &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("%s/%d: frame at offset %d is compressed with codec %d", r.cfg.Topic, p.number, base, wire.CodecOf(f))}
	}
	plain, err := r.decompressor.take(f, following)
	if err != nil {
		return nil, r.lose(p, min(end, p.stop), err)
	}
	return plain, nil
}

// handleEnd handles the error with which the broker ended a partition's subscription. Damaged records are skipped and
// reported as a CorruptError. After a retriable error, or damage that covers no message, it suspends the partition or
// drops the connection, and the reader subscribes again. Any other error ends the read.
func (r *reader) handleEnd(p *part, err error) error {
	var e *protocol.Error
	if errors.As(err, &e) && e.Code == protocol.Corrupt {
		from, to := wire.DamagedRange(e, p.next, p.stop)
		p.next = to
		if from == to {
			if !r.suspend(p, err) {
				r.dropAndWait(err)
			}
			return nil
		}
		r.disconnect()
		return &wire.CorruptError{Topic: r.cfg.Topic, Partition: p.number, From: from, To: to, Err: err}
	}
	if errors.Is(err, protocol.Throttled) && r.suspend(p, err) {
		return nil
	}
	if wire.Retriable(err) {
		// The first attempt is immediate, as after a change of leader. A lasting fault must not cause a busy loop.
		repeated := r.recentlyInterrupted()
		r.interrupted, r.interruptedAt = p, time.Now()
		if repeated {
			return r.retryUnless(isFinal(err), err)
		}
		r.backoff.Reset()
		r.disconnect()
		return nil
	}
	return fmt.Errorf("client: read %s/%d: %w", r.cfg.Topic, p.number, err)
}

// finish moves on from a piece of data that has been read, and frees it. The broker sends
// only as many bytes as it has credit for, so the bytes are credited back, in one frame for each half of the partition's
// window. p is nil if the piece's subscription has ended.
func (r *reader) finish(pc *wire.Piece, p *part) {
	if r.at == len(r.pieces) { // disconnected meanwhile
		return
	}
	if p != nil && !p.done {
		p.owed += uint64(len(pc.Data))
		if p.owed >= p.window/2 {
			r.giveCredit(p, uint32(p.owed))
			p.owed = 0
		}
	}
	r.inbox.Done(pc)
	r.at++
	r.pos = 0
}

// giveCredit lets the broker send n more bytes of a partition.
func (r *reader) giveCredit(p *part, n uint32) {
	var h protocol.Header
	h.PutCredit(p.sub, n)
	p.conn.Post(h[:])
}
