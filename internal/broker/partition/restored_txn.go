package partition

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	checkpoints "github.com/millrace-mq/millrace/storage/state"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// This file ends the transactions of a partition that is restored without its coordinators.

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
		c, err := ReadCheckpoint(body)
		if err != nil {
			continue
		}
		if slices.ContainsFunc(c.sections, func(s storedSection) bool { return s.tag == openTransactionsTag }) {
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

// EndRestored gives p the markers that the coordinators of its backup had yet to relay, and aborts the transactions that
// are open after that. It returns their number. topicID is that of p's topic in the backup. No relay may be running.
func EndRestored(ctx context.Context, p *Partition, topicID uint64, coordinators []*Partition) (aborted int, err error) {
	for _, c := range coordinators {
		for _, to := range PendingTargets(c) {
			if to.ID != topicID || to.Partition != p.number {
				continue
			}
			if err := c.relayAll(ctx, to, p); err != nil {
				return 0, err
			}
		}
	}
	open := OpenTransactions(p)
	for _, t := range open {
		// The epoch stays, because its producer may go on with a coordinator that is still running.
		if err := EndTransaction(ctx, p, txn.End{Producer: t.Producer, NextEpoch: t.Epoch}); err != nil {
			return 0, err
		}
	}
	return len(open), nil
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
