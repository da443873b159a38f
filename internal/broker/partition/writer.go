package partition

import (
	"context"
	"errors"
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// commitTimeout bounds a wait for a commit on a replicated partition. The background loops serve all partitions,
// so one that has lost its quorum must not hold them up.
const commitTimeout = 10 * time.Second

// space says whether an append may use the disk space that is reserved for the broker's own records.
type space bool

const (
	freeSpace    space = false // what clients send
	reserveSpace space = true
)

// when says how messages are written.
type when uint8

const (
	atOnce    when = iota
	staged         // the write may be left to WriteStaged
	finishing      // at once, by writeFinishing
)

// writeMessages is write for what clients send, and for dead letters.
func (p *Partition) writeMessages(entries []storage.Entry, sync bool, w when) (storage.End, error) {
	if s, ok := p.writer.(standalone); ok && w == staged {
		return s.Stage(entries, sync)
	}
	if w == finishing {
		return p.writeFinishing(entries, freeSpace, 0, sync)
	}
	return p.write(entries, freeSpace, sync)
}

// write is the only other append to the log. With sync the flush starts now. After an error nothing was appended.
func (p *Partition) write(entries []storage.Entry, s space, sync bool) (end storage.End, err error) {
	if s == reserveSpace {
		end, err = p.writer.AppendMixed(entries, sync)
	} else {
		end, err = p.writer.Append(entries, sync)
	}
	if err != nil && p.term != nil && errors.Is(err, protocol.NotLeader) {
		p.term.refusing.Store(true)
	}
	return end, err
}

// flush returns when everything written before the call is committed.
func (p *Partition) flush(ctx context.Context) error {
	ctx, cancel := p.commitContext(ctx)
	defer cancel()
	return p.writer.Barrier(ctx)
}

// commitContext limits ctx to commitTimeout on a replicated partition.
func (p *Partition) commitContext(ctx context.Context) (context.Context, context.CancelFunc) {
	if p.term == nil {
		return ctx, func() {}
	}
	return context.WithTimeout(ctx, commitTimeout)
}

// standalone is the Writer of a partition without replicas. Its only term is 1, and a frame is committed once it
// is durable. The log's OnDurable option takes the place of OnCommit.
type standalone struct{ *storage.Log }

func (standalone) Term() uint32                        { return 1 }
func (w standalone) Committed() (uint64, error)        { return w.Durable().Index, nil }
func (standalone) OnCommit(func())                     {}
func (w standalone) Barrier(ctx context.Context) error { return w.Sync(ctx) }
func (standalone) Replicated() uint64                  { return math.MaxUint64 }
func (standalone) Holders(uint64) []string             { return nil }
func (standalone) FilesChanged()                       {}
