package broker

import (
	"context"
	"errors"
	"fmt"

	"github.com/millrace-mq/millrace/internal/base/plural"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/message/txncall"
)

// EndRestoredTransactions ends the open transactions in a directory that a restore has unpacked, because their
// coordinators will not run. Each gets the outcome that the directory's coordinators have decided, and is otherwise
// aborted. formerIDs has the ID that each topic had in the backup, by its ID in the directory. It returns notes for the
// operator.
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

func (b *Broker) endRestoredTransactions(ctx context.Context, formerIDs map[uint64]uint64) (notes []string, err error) {
	var coordinators []*partition.Partition
	if t, ok := b.topics.get(txncall.Topic); ok {
		for _, p := range t.Partitions() {
			if p.Unavailable() == nil {
				coordinators = append(coordinators, p.core)
			}
		}
	}
	for _, t := range b.Topics() {
		for _, p := range t.Partitions() {
			if len(partition.OpenTransactions(p.core)) == 0 {
				continue
			}
			if p.core.Trouble() != nil {
				notes = append(notes, fmt.Sprintf("%s/%d is damaged and has open transactions: after the repair, end them with millrace transactions end", t.name, p.number))
				continue
			}
			aborted, err := partition.EndRestored(ctx, p.core, formerIDs[t.id], coordinators)
			if err != nil {
				return nil, err
			}
			if aborted > 0 {
				notes = append(notes, fmt.Sprintf("%s/%d: aborted %s for which the archive has no outcome", t.name, p.number, plural.Count(aborted, "open transaction")))
			}
		}
	}
	return notes, nil
}
