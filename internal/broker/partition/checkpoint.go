package partition

import (
	"context"
	"encoding/binary"
	"errors"
	"math"

	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/internal/broker/meta"
	"github.com/millrace-mq/millrace/internal/broker/partition/appender"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/partition/env"
	"github.com/millrace-mq/millrace/internal/broker/partition/producers"
	"github.com/millrace-mq/millrace/internal/format/checkpointfile"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	// checkpointBytes is how much a log with only producer state grows between checkpoints.
	checkpointBytes = 16 << 20

	// Appends wait for a checkpoint, and a standalone broker appends fast. After an urgent checkpoint it therefore
	// postpones others for checkpointRest times as long, unless a start after a crash would replay restartBytes.
	checkpointRest = 50
	restartBytes   = 256 << 20
)

// saveUrgent saves the checkpoint that the appender has requested, unless it can wait for the next request.
func (p *Partition) saveUrgent() error {
	st := p.lockState()
	unsaved := p.appender.Appended() - st.saved.bytes
	p.unlockState()
	began := p.rt.Clock.Steady()
	if !p.Replicated() && unsaved < restartBytes && began < p.rt.restUntil.Load() {
		return nil
	}
	err := p.SaveCheckpoint(false)
	p.rt.restUntil.Store(began + checkpointRest*(p.rt.Clock.Steady()-began))
	return err
}

// checkpointBody encodes the state. state.mu is held.
func (p *Partition) checkpointBody(d *producers.Locked) (body []byte) {
	st := &p.state
	st.savesPrioritiesOnce = p.served.Allows(meta.LevelSharedPriorities)
	offsets, owners := p.groups.Snapshot()
	body = checkpoint.AppendPart(checkpoint.AppendHead(nil), func(dst []byte) []byte { return protocol.AppendGroupOffsets(dst, offsets) })
	body = checkpoint.AppendPart(body, func(dst []byte) []byte {
		for i := range owners {
			dst = checkpoint.AppendPart(dst, owners[i].AppendTo)
		}
		return dst
	})
	body = binary.BigEndian.AppendUint32(body, uint32(len(st.removed)))
	for _, g := range st.removed {
		body = binary.BigEndian.AppendUint32(body, g)
	}
	body = binary.BigEndian.AppendUint32(body, st.newest)
	body = append(body, 0)
	if st.expires {
		body[len(body)-1] = 1
	}
	body = checkpoint.AppendPart(body, st.delays.AppendBody)
	body = binary.BigEndian.AppendUint32(body, uint32(len(st.queues)))
	for _, q := range st.queues {
		r := q.record()
		body = checkpoint.AppendPart(body, r.AppendTo)
		body = checkpoint.AppendPart(body, q.appendSnapshot)
	}
	body = checkpoint.AppendPart(body, d.AppendSnapshot)
	body = binary.BigEndian.AppendUint64(body, uint64(st.now))
	return checkpoint.AppendTail(body, st.trim, p.sections())
}

// SaveCheckpoint writes a checkpoint if enough was appended since the last one; with force, if anything was.
func (p *Partition) SaveCheckpoint(force bool) error {
	p.saving.Lock()
	defer p.saving.Unlock()
	if !p.checkpointDue(force) {
		return nil
	}
	c, err := p.encodeCheckpoint()
	if c == nil && err == nil {
		return nil
	}
	if err == nil {
		err = p.writeCheckpoint(c)
	}
	st := p.lockState()
	defer p.unlockState()
	if errors.Is(err, checkpointfile.ErrChunkLost) {
		p.forgetChunks()
	}
	st.saved.failed = p.served.Attempted(health.Checkpoint, err) != nil
	if err != nil {
		st.saved.dirty = true
	}
	if errors.Is(err, errBackfillRuns) { // only health needs to know; the log has the state
		return nil
	}
	if err != nil {
		return err
	}
	st.saved.older, st.saved.index, st.saved.bytes, st.saved.body = st.saved.index, c.index, c.bytes, int64(len(c.body))
	p.appender.Checkpointed(c.bytes)
	return nil
}

// checkpointDue applies the rule of SaveCheckpoint. Changes to producers alone count less, because every batch causes
// one and they replay quickly.
func (p *Partition) checkpointDue(force bool) bool {
	st := p.lockState()
	defer p.unlockState()
	d := p.producers.Lock()
	defer d.Unlock()
	grown := int64(p.appender.Appended() - st.saved.bytes)
	interval := int64(appender.TakeoverBytes)
	switch {
	case st.saved.dirty || p.groups.Newer(st.saved.index):
		interval = env.MinCheckpointBytes
	case d.Dirty:
		interval = checkpointBytes
	}
	due := force || st.saved.failed || grown >= max(p.rt.Scaled(interval), st.saved.body)
	return due && st.broken == nil && p.log.Written().Index > st.saved.index
}

// errBackfillRuns postpones a checkpoint. Release 0.5.0 would not continue a backfill, and would lose the priorities of
// the older messages.
var errBackfillRuns = errors.New("a new queue is still reading the topic's older messages, which release 0.5.0 could not continue")

// encodedCheckpoint is the state at one moment.
type encodedCheckpoint struct {
	index   uint64 // that it covers
	newest  uint64 // index that it depends on: committed offsets in the body can be newer than index
	bytes   uint64 // Appender.Appended
	body    []byte
	chunked bool                 // it may have chunks
	chunks  []checkpoint.ChunkID // that body refers to
}

// encodeCheckpoint saves the new chunks and encodes the rest of the state. It returns nil if the state cannot be saved
// now, or with an error. saving is held.
func (p *Partition) encodeCheckpoint() (*encodedCheckpoint, error) {
	st, err := p.lockForCheckpoint()
	if err != nil {
		return nil, err
	}
	defer p.unlockState()
	if st.broken != nil {
		return nil, nil
	}
	if st.oldestBackfill() != nil && !p.served.Allows(meta.LevelBackfills) {
		return nil, errBackfillRuns
	}
	c := &encodedCheckpoint{chunked: p.usesChunks()}
	if !c.chunked && !p.fitsWithoutChunks() {
		return nil, errTooLargeForRelease
	}
	d := p.producers.Lock()
	defer d.Unlock()
	c.index, c.bytes = p.log.Written().Index, p.appender.Appended()
	c.body = p.checkpointBody(d)
	c.chunks = p.referencedChunks()
	c.newest = p.served.Written().Index
	st.saved.dirty, d.Dirty = false, false
	return c, nil
}

// writeCheckpoint stores what encodeCheckpoint has returned. saving is held.
func (p *Partition) writeCheckpoint(c *encodedCheckpoint) error {
	if !c.chunked && len(c.body) > maxUnchunked {
		return errTooLargeForRelease
	}
	if err := p.writeChunks(); err != nil {
		return err
	}
	if p.Replicated() { // a failover could truncate what the body describes
		if err := p.WaitDurable(context.Background(), c.newest); err != nil {
			return err
		}
	}
	return p.served.ChangeFiles(func() (bool, error) {
		if c.chunked {
			return true, p.log.SaveChunkedCheckpoint(c.index, c.body, c.chunks, p.rt.chunkBytes())
		}
		return true, p.log.SaveCheckpoint(c.index, c.body)
	})
}

// dirty reports whether anything changed since the last checkpoint.
func (p *Partition) dirty() bool {
	st := p.lockState()
	defer p.unlockState()
	d := p.producers.Lock()
	defer d.Unlock()
	return st.saved.dirty || d.Dirty || p.groups.Newer(st.saved.index)
}

// pin is the first index that retention must keep. Delayed messages exist only in the log, and so do the records after
// the older checkpoint, which recovery uses if the newer one is unreadable.
func (p *Partition) pin(log *storage.Log) uint64 {
	st := p.lockState()
	defer p.unlockState()
	if st.broken != nil {
		return 0
	}
	return min(st.delays.Oldest(), p.saved(log))
}

// savedPin is pin without the delayed messages.
func (p *Partition) savedPin(log *storage.Log) uint64 {
	st := p.lockState()
	defer p.unlockState()
	if st.broken != nil {
		return 0
	}
	return p.saved(log)
}

// saved is the first index that recovery from a checkpoint needs. Without state it is the next index, since the next
// record may create some. state.mu is held.
func (p *Partition) saved(log *storage.Log) uint64 {
	if p.stateless() {
		return log.Written().Index + 1
	}
	return p.state.saved.older + 1
}

// compactPin is the first index that compaction must leave alone. Unsettled messages stay so that queue counts remain
// exact, except those of share groups. Messages after the older checkpoint stay because recovery rebuilds the producer
// table from them. So does everything from the oldest open transaction on. Delayed messages are control records, which
// Spent protects.
//
//	                 older checkpoint        floor of the slowest queue
//	log  ┌──────────────────┴───────────────────────┴──────────────────▶
//	     └─ may be compacted ┘
//
// Errors: the frame of a queue's oldest message is damaged.
func (p *Partition) compactPin(log *storage.Log) (uint64, error) {
	st := p.lockState()
	defer p.unlockState()
	if st.broken != nil {
		return 0, st.broken
	}
	pin, _ := p.tracker.Pin()
	if !p.stateless() || p.producers.Len() > 0 {
		pin = min(pin, st.saved.older+1)
	}
	if len(st.queues) == 0 {
		return pin, nil
	}
	floor := uint64(math.MaxUint64)
	for _, q := range st.queues {
		if q.holdsCompaction() {
			floor = min(floor, max(q.neededFloor(), log.Start()))
		}
	}
	index, _, err := p.placeOf(log, floor)
	return min(pin, index), err
}

// stateless reports whether the log's control records have built no state. state.mu is held.
func (p *Partition) stateless() bool {
	st := &p.state
	if p.state.ids.Table.Len() > 0 || p.state.leaderAcks.Used || p.tracker.InUse() {
		return false
	}
	return !st.cron.Used() && !p.transactions.used() && st.newest == 0 && len(st.queues) == 0 && st.delays.Len() == 0 && !st.expires && !p.groups.Any() && !p.producers.AnyNamed()
}

// advance writes a checkpoint unless the older one already covers the sealed segments and upto. An idle log gets a
// NOOP first, because two checkpoints need two indexes. Unnamed producers count as state only for compaction.
func (p *Partition) advance(log *storage.Log, compacts bool, upto uint64) error {
	st := p.lockState()
	nothing := p.stateless() && (!compacts || p.producers.Len() == 0)
	if st.broken != nil || nothing || max(log.Sealed(), upto) <= st.saved.older {
		p.unlockState()
		return nil
	}
	if log.Written().Index == st.saved.index {
		st.out = protocol.AppendControl(st.out, protocol.ControlNoop, nil, nil)
		if _, err := p.appendRecords(log, false); err != nil {
			p.unlockStateAll()
			return err
		}
	}
	p.unlockStateAll()
	return p.SaveCheckpoint(true)
}

// advanceBoth moves both checkpoints past the sealed segments, so that recovery needs none of them.
func (p *Partition) advanceBoth(log *storage.Log, compacts bool, upto uint64) error {
	if err := p.advance(log, compacts, upto); err != nil {
		return err
	}
	return p.advance(log, compacts, upto)
}
