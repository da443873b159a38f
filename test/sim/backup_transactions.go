package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// startTransactions publishes some jobs in transactions, so that a cut finds open, aborted and decided ones.
func (w *backups) startTransactions() {
	var producer *client.TransactionalProducer
	w.Repeat("backup transactions", 200*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		var err error
		if producer == nil {
			producer, err = w.admin.NewTransactionalProducer(ctx, "backup-client", client.TransactionTimeout(longestDelay))
			if err != nil { // the next round tries again
				return
			}
		}
		tx, err := producer.Begin(ctx)
		if err != nil {
			_ = producer.Close(ctx) // its successor aborts what is open
			producer = nil
			return
		}
		w.transact(ctx, rng, tx)
	})
}

// transact publishes a few jobs, and commits or aborts them.
func (w *backups) transact(ctx context.Context, rng *rand.Rand, tx *client.Transaction) {
	var numbers []int
	for range workload.OneOf(rng, 1, 2, 4) {
		w.mu.Lock()
		number := len(w.original.Jobs)
		numbers = append(numbers, number)
		w.original.Jobs = append(w.original.Jobs, &model.OriginalJob{Publish: model.Call{Outcome: model.Refused}, Transaction: numbers[:1]})
		w.mu.Unlock()
		job := client.Message{Topic: backupTopic, Key: []byte(strconv.Itoa(number)), Value: []byte("job"), Headers: w.jobHeaders()}
		_ = tx.Async(job, nil) // Commit reports it
		workload.Sleep(ctx, workload.Between(rng, 0, 200*time.Millisecond))
	}
	if rng.IntN(4) == 0 {
		w.Note(w.admin.Name, "aborts jobs %v, error %v", numbers, tx.Abort(ctx))
		return
	}
	call, err := w.Call(func() error { return tx.Commit(ctx) })
	w.Note(w.admin.Name, "commits jobs %v, error %v", numbers, err)
	switch {
	case errors.Is(err, client.ErrTransactionAborted):
		call.Outcome = model.Refused
	case err != nil:
		call.Outcome = model.Unknown
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, number := range numbers {
		w.original.Jobs[number].Publish, w.original.Jobs[number].Transaction = call, numbers
	}
}

// requireStable returns an error while a transaction holds back the readers of a topic.
func requireStable(ctx context.Context, p *workload.Process, topic string) error {
	stable, err := p.Offsets(ctx, topic, protocol.End)
	if err != nil {
		return err
	}
	info, err := p.DescribeTopic(ctx, topic)
	if err != nil {
		return err
	}
	for _, s := range stable {
		if end := info.Partitions[s.Partition].End; s.End != end {
			return fmt.Errorf("partition %d is stable up to %d, and ends at %d", s.Partition, s.End, end)
		}
	}
	return nil
}
