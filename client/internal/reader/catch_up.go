package reader

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Offsets do not tell a reader that it has caught up, because the last ones may have no records for it. So with
// Config.CaughtUp, a partition is first read in a round: a subscription that stops at the partition's end, and whose
// completion the broker reports. The partition is followed from there.
//
// That end is the first message of an open transaction, if there is one, although later messages were acknowledged. So
// a load first asks for the end of all messages, and has a further round if the first one stops before that.

// ErrOvertaken ends a read with Config.Stale when compaction has removed records before they were read.
var ErrOvertaken = errors.New("client: compaction has removed records that were not read yet")

// phase is how far a partition is from being followed.
type phase uint8

const (
	loading    phase = iota // it has been neither followed, nor interrupted after its first record
	resumed                 // it was interrupted while it was loading
	recovering              // it was interrupted while it was followed
	following
)

// round is the progress of a subscription that stops at the partition's end. Its two events come in either order.
type round struct {
	accepted  bool   // the response has arrived
	delivered bool   // the last run was read
	stop      uint64 // from the response
	end       uint64 // of the partition, from the last run

	// needed is the partition's end when it last sent compacted records. Those that replace them lie before it.
	needed uint64
}

// learnSettings gives the topic's settings to Config.Accept, once for each read.
//
// Errors: those of Config.Accept and of the request.
func (r *reader) learnSettings(ctx context.Context) error {
	if r.cfg.Accept == nil || r.described {
		return nil
	}
	call := wire.NewCall()
	call.Flags = protocol.DescribeIdentity | protocol.DescribeCleanup
	payload, _, err := r.conn.Start(call, protocol.OpTopicDescribe, 0, r.cfg.Topic, nil).Wait(ctx)
	if err != nil {
		return err
	}
	var info protocol.TopicInfo
	if err := info.Decode(payload); err != nil {
		return err
	}
	// The other half allows for clocks that differ, and for an interruption that is noticed late.
	millis, _ := info.Settings.Get(protocol.SettingDeleteRetention) // without it, no interruption is brief
	r.described, r.grace = true, time.Duration(min(millis, math.MaxInt64/uint64(time.Millisecond)))*time.Millisecond/2
	return r.cfg.Accept(info.Settings)
}

// learnRequired sets p.required, and then calls then. It makes an empty subscription, which needs only the right to read.
func (r *reader) learnRequired(p *part, then func()) {
	r.lastSub++
	m := protocol.Subscribe{Subscription: r.lastSub, Flags: txn.SubscribeUncommitted, From: protocol.End, HasTo: true, To: protocol.End}
	if r.cfg.Follower && p.conn.Hello.Features&protocol.FeatureFollower != 0 {
		m.Flags |= protocol.SubscribeFollower
	}
	k := p.conn.Subscribe(protocol.OpSubscribe, m.Subscription, p.handle, m.AppendTo(nil))
	r.afterSubscribe(p, k, func(reply protocol.SubscribeReply) error {
		p.required = reply.Stop
		then()
		return nil
	})
}

// roundEnd returns where the partition's next round stops.
func (p *part) roundEnd() protocol.Position {
	if p.heldBack {
		return protocol.At(p.required)
	}
	return protocol.End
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
		// No frame shows the gap if compaction has removed the last records before the stop.
		if p.next < p.round.stop {
			p.round.needed = p.round.end
		}
		// Otherwise a key might be missing, because compaction has replaced its record by one after the stop.
		p.heldBack = p.round.stop < p.required
		if p.round.needed <= p.round.stop && !p.heldBack {
			p.phase = following
		}
		if p.heldBack && r.cfg.Stale != nil {
			r.cfg.Stale(fmt.Errorf("client: an open transaction holds back %s/%d from offset %d on; "+
				"see millrace transactions ls --topic %[1]s", r.cfg.Topic, p.number, p.round.stop))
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
		switch {
		case p.phase == following:
			p.phase, p.exposedAt = recovering, wallClock()
		case p.phase == loading && p.lastEnd != 0:
			p.phase = resumed
		}
	}
	r.current = false
	r.cfg.Stale(err)
}

// wallClock returns the time without its monotonic reading, which stands still while the machine sleeps.
func wallClock() time.Time { return time.Now().Round(0) }

// checkCompaction looks at a frame of a run that may have gaps.
//
// Errors: ErrOvertaken.
func (r *reader) checkCompaction(p *part, pc *wire.Piece, f protocol.Frame) error {
	base, end := f.Span()
	isData := f.Opcode() == protocol.ControlNone
	aborted := isData && txn.IsAborted(f)
	thinned := end > p.next && f.Sparse()
	removed := !aborted && (base > p.next || thinned)
	if removed {
		p.round.needed = pc.End
	}
	if r.cfg.Stale != nil && (removed || aborted) && r.mayMissTombstone(p, aborted) {
		return ErrOvertaken
	}
	return nil
}

// mayMissTombstone reports whether a gap may have held the tombstone of a key that was read. The placeholder for
// aborted records counts as a gap after an interruption, because it does not say where they begin.
func (r *reader) mayMissTombstone(p *part, aborted bool) bool {
	graceOver := wallClock().Sub(p.exposedAt) >= r.grace
	switch p.phase {
	case resumed:
		return graceOver
	case recovering:
		return !aborted || graceOver
	case following:
		return !aborted
	}
	return false
}
