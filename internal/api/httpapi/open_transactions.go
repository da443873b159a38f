package httpapi

import (
	"cmp"

	"github.com/millrace-mq/millrace/internal/api/opentxn"
	"github.com/millrace-mq/millrace/internal/base/parallel"
	"github.com/millrace-mq/millrace/internal/message/txncall"
)

// partitionsAskedAtOnce bounds the requests in flight of listOpenTransactions.
const partitionsAskedAtOnce = 16

type openTransactionsInput struct {
	topicPath
	partialChoice
}

type openTransactionList struct {
	Transactions []openTransaction `json:"transactions"`
	omissions
}

type openTransaction struct {
	Partition uint32  `json:"partition"`
	ID        string  `json:"id,omitzero" doc:"The transactional ID. Absent if the caller may not describe it, or if it was lost."`
	Offset    uint64  `json:"offset" doc:"Of its first message, at which readers wait."`
	Began     instant `json:"began" doc:"In this partition."`
	InDoubt   bool    `json:"in_doubt" doc:"Its end was lost, so it stays open until an operator ends it."`
	Others    int     `json:"others" doc:"The number of other open transactions in the partition."`
}

func listOpenTransactions(a admin, in *openTransactionsInput) (openTransactionList, error) {
	out := openTransactionList{Transactions: []openTransaction{}}
	info, err := a.DescribeTopic(a.ctx, in.Topic)
	if err != nil {
		return out, err
	}
	var asked []uint32
	for n := range uint32(len(info.Partitions)) {
		if !a.available.Skip(in.Topic, n) {
			asked = append(asked, n)
		}
	}
	holders := make([]*openTransaction, len(info.Partitions))
	isInDoubt := opentxn.DoubtsIn(a.ctx, a.Client, in.Topic)
	errs := parallel.Errors(asked, partitionsAskedAtOnce, func(n uint32) error {
		open, err := txncall.OpenIn(a.ctx, a.Client, txncall.Partition{Topic: in.Topic, Number: n})
		if err != nil || len(open) == 0 || open[0].First == txncall.NoMessage {
			return err
		}
		t := open[0]
		inDoubt, err := isInDoubt(t.Producer)
		holders[n] = &openTransaction{Partition: n, ID: t.ID, Offset: t.First, Began: instant(t.Began), InDoubt: inDoubt, Others: len(open) - 1}
		return err
	})
	for _, t := range holders {
		if t != nil {
			out.Transactions = append(out.Transactions, *t)
		}
	}
	return out, cmp.Or(errs...)
}
