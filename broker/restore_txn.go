package broker

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/partition/txn/txncommit"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// EndRestoredTransactions ends the open transactions in a directory that a restore has unpacked, because their
// coordinators will not run. Each gets the outcome that the directory's coordinators or other partitions show, and is
// otherwise aborted. formerIDs has the ID that each topic had in the backup, by its ID in the directory. It returns notes
// for the operator.
//
// Applications do not need this function.
func EndRestoredTransactions(ctx context.Context, o Options, formerIDs map[uint64]uint64) (notes []string, err error) {
	b, err := openIdle(o)
	if err != nil {
		return nil, err
	}
	notes, err = b.endRestoredTransactions(ctx, formerIDs)
	return notes, errors.Join(err, b.closeAll())
}

// endRestoredTransactions is EndRestoredTransactions on an open broker. It has three steps: deliver the outcomes that
// the restored coordinators know, search all partitions for the outcomes that are still missing, and end each open
// transaction. A damaged partition is only reported.
func (b *Broker) endRestoredTransactions(ctx context.Context, formerIDs map[uint64]uint64) (notes []string, err error) {
	coordinators := b.restoredCoordinators()
	var intact []*Partition
	outcomes := txncommit.Outcomes{}
	// Step 1: deliver the known outcomes, and note in outcomes which are still missing.
	for _, t := range b.Topics() {
		for _, p := range t.Partitions() {
			anyOpen := len(p.Tracker().List()) > 0
			if !p.restoredIntact() {
				if anyOpen {
					notes = append(notes, fmt.Sprintf("%s/%d is damaged and has open transactions: after the repair, end them with millrace transactions end", t.name, p.number))
				}
				continue
			}
			intact = append(intact, p)
			if !anyOpen {
				continue
			}
			if err := p.Transactions().RelayRestored(ctx, formerIDs[t.id], coordinators); err != nil {
				return nil, err
			}
			outcomes.Want(p.Transactions())
		}
	}
	// Step 2: search all intact partitions for the missing outcomes.
	for _, p := range intact {
		if err := errors.Join(ctx.Err(), outcomes.Search(p.Transactions())); err != nil {
			return nil, err
		}
	}
	// Step 3: end the open transactions, and report those without an outcome.
	for _, p := range intact {
		aborted, inDoubt, err := outcomes.End(ctx, p.Transactions())
		if err != nil {
			return nil, err
		}
		place := fmt.Sprintf("%s/%d", p.topic.name, p.number)
		if aborted > 0 {
			notes = append(notes, fmt.Sprintf("%s: aborted %s for which the archive has no outcome", place, display.Count(aborted, "open transaction")))
		}
		if inDoubt > 0 {
			notes = append(notes, fmt.Sprintf("%s has %s in doubt, and readers wait until you run millrace transactions end", place, display.Count(inDoubt, "transaction")))
		}
	}
	return notes, nil
}

// restoredIntact reports whether a restored partition could be opened and accepts appends.
func (p *Partition) restoredIntact() bool {
	return p.PartLog().Unavailable() == nil && p.PartLog().Trouble() == nil
}

// restoredCoordinators returns the transaction coordinators in a restored directory, which may know the outcomes of the
// transactions that were open at the backup. They are the partitions of txn.Topic; those that cannot be read are
// left out.
func (b *Broker) restoredCoordinators() (list []*txncommit.Service) {
	t, ok := b.topics.get(txn.Topic)
	if !ok {
		return nil
	}
	for _, p := range t.Partitions() {
		if p.PartLog().Unavailable() == nil {
			list = append(list, p.Transactions())
		}
	}
	return list
}

// FenceRestoredProducers aborts the open transactions of the coordinators in a directory that a restore has unpacked, and
// fences their producers, which would otherwise commit transactions that have lost messages. It returns notes for the
// operator.
//
// Applications do not need this function.
func FenceRestoredProducers(ctx context.Context, o Options) (notes []string, err error) {
	o.FS = onlyTopics{o.FS, func(name string) bool { return name == txn.Topic }}
	b, err := openIdle(o)
	if err != nil {
		return nil, err
	}
	notes, err = b.fenceRestoredProducers(ctx)
	return notes, errors.Join(err, b.closeAll())
}

// fenceRestoredProducers is FenceRestoredProducers on an open broker. Damaged coordinators produce a note and no error,
// so that the rest of the restore goes on.
func (b *Broker) fenceRestoredProducers(ctx context.Context) (notes []string, err error) {
	const damaged = "transaction coordinators are damaged, so their producers are not fenced: stop those before you start the broker"
	t, ok := b.topics.get(txn.Topic)
	if !ok {
		return []string{damaged}, nil
	}
	aborted, complete := 0, true
	for _, p := range t.Partitions() {
		if !p.restoredIntact() {
			complete = false
			continue
		}
		n, err := p.Coordinator().FenceRestored(ctx)
		if err != nil {
			return nil, err
		}
		aborted += n
	}
	notes = []string{fmt.Sprintf("aborted %s; transactional producers are fenced, so restart them", display.Count(aborted, "open transaction"))}
	if !complete {
		notes = append(notes, "some "+damaged)
	}
	return notes, nil
}

// onlyTopics hides the other topics of a data directory, so that a broker does not replay their logs.
type onlyTopics struct {
	vfs.FS
	shows func(topic string) bool
}

// ReadDir implements vfs.FS.
func (d onlyTopics) ReadDir(dir string) ([]vfs.Entry, error) {
	entries, err := d.FS.ReadDir(dir)
	if dir != catalog.Root {
		return entries, err
	}
	return slices.DeleteFunc(entries, func(e vfs.Entry) bool {
		name, _, _ := catalog.Split(e.Name)
		return !d.shows(name)
	}), err
}
