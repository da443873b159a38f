package partition

import (
	"context"
	"math/rand/v2"
	"slices"

	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/broker/partition/tracker"
	"github.com/millrace-mq/millrace/internal/broker/txncoord"
	"github.com/millrace-mq/millrace/internal/broker/txnstate"
	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	checkpoints "github.com/millrace-mq/millrace/storage/state"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file ends the transactions that were open when a backup was made.

// MayHaveOpenTransactions is false if the log in dir, a path on disk, certainly has no open transaction. It changes
// nothing.
func MayHaveOpenTransactions(disk vfs.FS, dir string, log *storage.Log) (found bool, err error) {
	files := vfs.Folder(disk, dir)
	indexes, err := checkpoints.List(files)
	if err != nil {
		return false, err
	}
	var from uint64
	for _, index := range indexes {
		body, err := checkpoints.Read(files, dir, checkpoints.Name(index))
		if err != nil { // a broker does not use it either
			continue
		}
		c, err := checkpoint.Read(body)
		if err != nil {
			continue
		}
		if slices.ContainsFunc(c.Sections, func(s checkpoint.StoredSection) bool { return s.Tag == tracker.SectionTag }) {
			return true, nil
		}
		from = index
		break
	}
	err = log.Replay(from, func(f protocol.Frame) error {
		found = found || f.Opcode() == protocol.ControlTxnBegin
		return nil
	})
	return found, err
}

// RelayRestored gives p the markers that the coordinators of its backup had yet to relay. topicID is that of p's topic in
// the backup. No relay may be running.
func RelayRestored(ctx context.Context, p *Partition, topicID uint64, coordinators []*Partition) error {
	for _, c := range coordinators {
		for _, to := range PendingTargets(c) {
			if to.ID != topicID || to.Partition != p.number {
				continue
			}
			if err := c.relayAll(ctx, to, p); err != nil {
				return err
			}
		}
	}
	return nil
}

// Outcomes has the transactions that are open in some restored partition, and whether another shows them as committed.
// All partitions of a transaction get the same TXN_BEGIN record, whose deadline tells it from others of its epoch.
type Outcomes map[txn.Begin]bool

// Want adds the open transactions of p.
func (o Outcomes) Want(p *Partition) {
	for _, t := range p.tracker.List() {
		o[t.Begin] = false
	}
}

// Search reads the log of p for the commits of the wanted transactions.
func (o Outcomes) Search(p *Partition) error {
	if len(o) == 0 {
		return nil
	}
	open := map[txn.Producer]txn.Begin{}
	return p.log.Replay(0, func(f protocol.Frame) error {
		switch f.Opcode() {
		case protocol.ControlTxnBegin:
			var begin txn.Begin
			if err := begin.Decode(f.Body()); err != nil {
				return err
			}
			open[begin.Producer] = begin
		case protocol.ControlTxnEnd:
			var end txn.End
			if err := end.Decode(f.Body()); err != nil {
				return err
			}
			begin := open[end.Producer]
			delete(open, end.Producer)
			if _, wanted := o[begin]; wanted && end.Commit {
				o[begin] = true
			}
		}
		return nil
	})
}

// End commits the open transactions of p that Search has found, and aborts the others. It leaves those in doubt to an
// operator, because they may have been committed long before the backup.
func (o Outcomes) End(ctx context.Context, p *Partition) (aborted, inDoubt int, err error) {
	for _, t := range p.tracker.List() {
		if txnstate.InDoubt(t.Epoch) {
			inDoubt++
			continue
		}
		// The epoch stays, because its producer may go on with a coordinator that is still running.
		end := txn.End{Producer: t.Producer, Commit: o[t.Begin], NextEpoch: t.Epoch}
		if err := EndTransaction(ctx, p, end); err != nil {
			return 0, 0, err
		}
		if !end.Commit {
			aborted++
		}
	}
	return aborted, inDoubt, nil
}

// FenceRestored aborts the open transactions of a restored coordinator, and fences all its producers. It returns the
// number of those transactions. Their markers are relayed when the broker runs.
func (c Coordinator) FenceRestored(ctx context.Context) (aborted int, err error) {
	p := c.part
	st, err := p.openServed()
	if err != nil {
		return 0, err
	}
	t := p.coordinator.table()
	aborted = t.Open()
	for _, id := range t.IDs() {
		if _, err = p.logChange(t.FenceRestored(id, txncoord.Input{Now: st.now, Random: rand.Uint64()})); err != nil {
			break
		}
	}
	decided := p.transactions.decided
	p.unlockState()
	if err != nil {
		return 0, err
	}
	return aborted, p.served.AwaitCommit(ctx, decided)
}

// relayAll gives receiver the pending shares of a target.
func (p *Partition) relayAll(ctx context.Context, to txn.Target, receiver *Partition) error {
	d := txn.Delivery{Source: txn.Source{Topic: p.topic.ID(), Partition: p.number}}
	for {
		p.lockState()
		d.Parcels = p.transactions.outbox.Next(to)
		p.unlockState()
		if len(d.Parcels) == 0 {
			return nil
		}
		if err := receiver.Receive(ctx, &d); err != nil {
			return err
		}
		p.lockState()
		p.transactions.finish(to, d.Parcels)
		p.unlockState()
	}
}
