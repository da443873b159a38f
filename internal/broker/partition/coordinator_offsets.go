package partition

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/internal/message/txncall"
	"github.com/millrace-mq/millrace/protocol"
)

// HoldOffset is StartPending that waits for the result. The owner epoch may be txncall.AnyOwner or txncall.NoOwner.
func HoldOffset(ctx context.Context, p *Partition, r txn.Pending) error {
	w := make(waitingCommit, 1)
	if owner := p.GroupState(r.Group).Owner; r.Epoch == txncall.AnyOwner || r.Epoch == txncall.NoOwner && owner.Member == 0 {
		r.Epoch = owner.Epoch
		StartClassicPending(p, r, w, 0)
	} else {
		StartPending(p, r, w, 0)
	}
	select {
	case err := <-w:
		if err != nil && p.Barrier(ctx) != nil { // a former leader cannot judge owners or producers
			return &protocol.Error{Code: protocol.UnknownOutcome, Detail: "the partition has another leader"}
		}
		return err
	case <-ctx.Done():
		return p.served.At(errors.Join(protocol.UnknownOutcome, ctx.Err()))
	}
}
