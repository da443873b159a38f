package httpapi

import (
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client/raw"
)

type purgeInput struct {
	queuePath
	Preview bool `query:"preview" json:"preview" doc:"Report without changing anything. This needs the right describe."`
}

type purgeResult struct {
	Purged  uint64          `json:"purged" doc:"The ready, leased and retrying messages that were settled, or would be."`
	Held    uint64          `json:"behind_transaction,omitzero" doc:"Jobs that were kept, because they wait behind an open transaction."`
	Removal *manage.Discard `json:"removal,omitzero" doc:"Only in a preview."`
}

// purgeQueue discards a queue's unsettled messages. Jobs behind an open transaction are not purged, so the response
// also says how many of those remain.
func purgeQueue(a admin, in *purgeInput) (purgeResult, error) {
	if in.Preview {
		removal, err := manage.PreviewPurge(a.ctx, a.Client, in.Topic, in.Queue)
		return purgeResult{Purged: removal.Jobs(), Held: removal.Held, Removal: &removal}, err
	}
	n, err := a.PurgeSubscription(a.ctx, in.Topic, in.Queue)
	if err != nil {
		return purgeResult{}, err
	}
	held, _ := manage.PinnedByTransactions(a.ctx, raw.Of(a.Client), in.Topic, in.Queue) // an error would hide that the purge has happened
	return purgeResult{Purged: n, Held: held.Messages}, nil
}
