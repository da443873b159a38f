package httpapi

import (
	"cmp"

	"github.com/millrace-mq/millrace/api/manage"
)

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

// listOpenTransactions returns, for each partition of a topic, the open transaction at which its readers wait, if there
// is one.
func listOpenTransactions(a admin, in *openTransactionsInput) (openTransactionList, error) {
	out := openTransactionList{Transactions: []openTransaction{}}
	list, err := manage.ListTransactions(a.ctx, a.Client, a.available, in.Topic, nil)
	for _, p := range list {
		err = cmp.Or(err, p.Err)
		if t, found := p.Blocking(); found {
			out.Transactions = append(out.Transactions,
				openTransaction{Partition: p.Number, ID: t.ID, Offset: t.First, Began: instant(t.Began), InDoubt: t.InDoubt, Others: len(p.Open) - 1})
		}
	}
	return out, err
}
