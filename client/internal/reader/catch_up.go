package reader

import (
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Offsets do not tell a reader that it has caught up, because the last ones may have no records for it. So with
// Config.CaughtUp, a partition is first read in a round: a subscription that stops at the partition's end, and whose
// completion the broker reports. The partition is followed from there.

// ErrOvertaken ends a read with Config.Stale when compaction has removed records before they were read.
var ErrOvertaken = errors.New("client: compaction has removed records that were not read yet")

// phase is how far a partition is from being followed.
type phase uint8

const (
	loading    phase = iota // it has been neither followed nor interrupted
	recovering              // it was interrupted
	following
)

// round is the progress of a subscription that stops at the partition's end. Its two events come in either order.
type round struct {
	accepted  bool   // the response has arrived
	delivered bool   // the last run was read
	stop      uint64 // from the response

	// needed is the partition's end when it last sent compacted records. Those that replace them lie before it.
	needed uint64
}

// readsInRound reports whether the partition's next subscription is a round.
func (r *reader) readsInRound(p *part) bool { return r.catchesUp() && p.phase != following }

// catchesUp reports whether a call of Config.CaughtUp is outstanding.
func (r *reader) catchesUp() bool { return r.cfg.CaughtUp != nil && !r.current }

// advanceRounds subscribes again to the partitions whose round is over, and reports when the last has caught up.
func (r *reader) advanceRounds() {
	if !r.catchesUp() {
		return
	}
	for _, p := range r.parts {
		if !p.round.accepted || !p.round.delivered {
			continue
		}
		// Otherwise a key might be missing, because compaction has replaced its record by one after the stop.
		if p.round.needed <= p.round.stop {
			p.phase = following
		}
		delete(r.subs, p.sub)
		p.resubscribe()
	}
	if slices.ContainsFunc(r.parts, r.readsInRound) {
		return
	}
	r.current = true
	r.cfg.CaughtUp()
}

// fallBehind notes that the subscriptions of parts have ended because of err.
func (r *reader) fallBehind(err error, parts ...*part) {
	for _, p := range parts {
		p.round = round{}
	}
	if r.cfg.Stale == nil {
		return
	}
	for _, p := range parts {
		if p.started {
			p.phase = recovering
		}
	}
	r.current = false
	r.cfg.Stale(err)
}

// checkCompaction looks at a frame of a run that may have gaps.
//
// Errors: ErrOvertaken.
func (r *reader) checkCompaction(p *part, pc *wire.Piece, f protocol.Frame) error {
	base, end := f.Span()
	isData := f.Opcode() == protocol.ControlNone
	aborted := isData && txn.IsAborted(f)
	thinned := isData && end > p.next && f.Prelude().Layout == protocol.LayoutSparse
	removed := !aborted && (base > p.next || thinned)
	if removed {
		p.round.needed = pc.End
	}
	// The placeholder for aborted records does not say where they begin, so it can hide a gap from an outage.
	overtaken := removed && p.phase != loading || aborted && p.phase == recovering
	if overtaken && r.cfg.Stale != nil {
		return ErrOvertaken
	}
	return nil
}
