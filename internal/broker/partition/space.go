package partition

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// Reserve is the disk space that a storage.Store keeps from publishes.
type Reserve interface {
	ReserveLeft() float64
	ClaimReserve(bytes int64) (release func(), err error)
}

// diskFull reports whether this node or one of the partition's followers refuses messages for lack of space.
func (p *Partition) diskFull() bool {
	if p.rt.DiskFull() {
		return true
	}
	w, replicated := p.writer.(seam.SpaceWriter)
	return replicated && w.FollowerFull()
}

// writeFinishing is write for the messages and results of work that the broker has accepted. Retention may be waiting for
// that work, so on a full disk they may use a part of the reserve. Otherwise they use the usual space. later
// is the bytes of further appends that this one commits the broker to.
func (p *Partition) writeFinishing(entries []storage.Entry, usual space, later int64, sync bool) (storage.End, error) {
	if !p.diskFull() {
		return p.write(entries, usual, sync)
	}
	bytes := later
	for i := range entries {
		bytes += int64(len(entries[i].Run.Bytes))
	}
	release, err := p.claimFinishing(bytes)
	if err != nil {
		return storage.End{}, err
	}
	defer release()
	return p.write(entries, reserveSpace, sync)
}

// claimFinishing is Reserve.ClaimReserve that also considers the followers.
func (p *Partition) claimFinishing(bytes int64) (release func(), err error) {
	release, err = p.rt.Reserve.ClaimReserve(bytes)
	if err != nil {
		return nil, err
	}
	if w, replicated := p.writer.(seam.SpaceWriter); replicated {
		if err := w.AdmitFinishing(); err != nil {
			release()
			return nil, err
		}
	}
	return release, nil
}

// writeDecision writes the entries of a TXN record. One that ends jobs needs space for all pending shares too: those
// that cannot be stored would go into checkpoints, which a trim must be able to write.
func (p *Partition) writeDecision(entries []storage.Entry, room space, r *txn.Record) (storage.End, error) {
	sync := !p.storesAtOnce(r) // otherwise the steps start the flush
	if r.Opcode != protocol.ControlSettle {
		return p.write(entries, room, sync)
	}
	later := p.rt.relays.bytes.Load() + txnstate.Cost(r.Shares) + int64(len(r.Flow))
	return p.writeFinishing(entries, room, later, sync)
}

// errNoSpaceToLease refuses a worker while noSpaceToLease holds.
var errNoSpaceToLease = fmt.Errorf("%w: no job is leased, because the rest of the reserve is kept for deletions", storage.ErrNoSpace)

// noSpaceToLease reports whether leases must stop. Jobs that cannot end are leased again and again, and their records
// would use up the space that a trim needs.
func (p *Partition) noSpaceToLease() bool {
	if w, replicated := p.writer.(seam.SpaceWriter); replicated && !w.MajorityCanLease() {
		return true
	}
	return p.rt.DiskFull() && p.rt.Reserve.ReserveLeft() < seam.KeptForDeletions
}

// jobsLackSpace reports whether jobs cannot be leased, or an ending of a usual size cannot be stored.
func (p *Partition) jobsLackSpace() bool {
	const usualEnding = 256 << 10 // bytes
	if !p.diskFull() {
		return false
	}
	release, err := p.claimFinishing(usualEnding)
	if err == nil {
		release()
	}
	return lacksSpace(err)
}

// lacksSpace reports whether an append was refused for this node's disk or for those of the followers.
func lacksSpace(err error) bool {
	return errors.Is(err, storage.ErrNoSpace) || errors.Is(err, protocol.NoSpace)
}

// suspendsAcksAhead reports whether messages are acknowledged only at their commit, despite replica_ack = leader. Jobs can
// end in the followers' reserve only if the leader may step down to discard what does not fit there. So no acknowledged
// message may be waiting for its commit. state.mu is held.
func (p *Partition) suspendsAcksAhead() bool {
	w, replicated := p.writer.(seam.SpaceWriter)
	if !replicated || !w.NeedsFullFollowers() {
		return false
	}
	return !p.leaderAcks.last.open || p.log.Visible().Offset == p.log.Written().Offset
}

// ReadBarrier is Barrier for an answer that depends only on the visible log. It also returns, with blocked, if this
// node is still the leader but full disks keep the end of the log from being committed.
func ReadBarrier(ctx context.Context, p *Partition) (blocked bool, err error) {
	if err = p.Barrier(ctx); errors.Is(err, seam.ErrBlocked) {
		return true, nil
	}
	return false, err
}

// newestKept is how many of the newest bytes a size limit leaves while the disks have room. It matters only for a
// segment that is too large for the limit, such as one that was written before the limit was lowered.
func newestKept(limit int64) int64 { return limit / 2 }

// overdue returns the end and the size of what retention removes if nothing holds it.
func overdue(log *storage.Log, age time.Duration, size int64, full bool) (storage.End, int64) {
	if full {
		return log.Overdue(age, size)
	}
	return log.OverdueKeeping(age, size, newestKept(size))
}

// errTrimBlocked refuses a trim whose record could not be committed.
var errTrimBlocked = &protocol.Error{Code: protocol.NoSpace, Detail: "nothing was removed: " + seam.ErrBlocked.Detail,
	Hint: "start the replicas that are down, free space on a follower, or delete a topic"}

// trimWithoutEffect explains why a trim to offset frees nothing on a full disk.
func (p *Partition) trimWithoutEffect(log *storage.Log, offset uint64) error {
	front, err := log.Trim(offset, ^uint64(0), true)
	if err != nil {
		return err
	}
	why, hint := fmt.Sprintf("only whole segments are removed, and offset %d lies in the first one", offset), "trim to a later position or to the end"
	if front.Start > p.Start() {
		why, hint = "delayed messages in the first segment are still waiting", "cancel them, or trim or delete another topic"
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "the disk is full and the trim frees nothing: " + why, Hint: hint}
}
