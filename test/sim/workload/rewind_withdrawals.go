package workload

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
)

// withdraw follows a rewind so soon that it meets either its wait or its replay.
func (w *rewinds) withdraw(ctx context.Context, rng *rand.Rand) {
	Sleep(ctx, OneOf(rng, 0, Between(rng, 0, 400*time.Millisecond)))
	var done []client.WithdrawnRewind
	call, err := w.Call(func() (err error) {
		done, err = w.admin.WithdrawRewind(ctx, client.RewindWithdrawal{Topic: w.topic, Queue: viewQueue})
		return err
	})
	w.Note(w.admin.Name, "withdraws the rewind of %s: %+v, error %v", viewQueue, done, err)
	w.history.Withdrawals = append(w.history.Withdrawals, call)
	for _, p := range done {
		if p.Waiting {
			w.Reach("waiting rewind withdrawn")
		}
		if p.Messages > 0 {
			w.Reach("replay withdrawn")
		}
	}
}
