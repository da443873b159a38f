package client

import (
	"context"
	"iter"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// TransactionInfo describes a transactional ID and its latest transaction.
type TransactionInfo struct {
	ID         string
	User       string // who created the producer; empty without authentication
	ProducerID uint64
	Epoch      uint16
	State      string        // open, committed, aborted, or empty if the producer has begun none
	Timeout    time.Duration // of each transaction
	Began      time.Time     // zero if the ID has had no transaction
	Changed    time.Time

	// Partitions has those of an open transaction, by topic, as far as the user may describe them. Only
	// DescribeTransaction sets it.
	Partitions map[string][]uint32
}

func transactionInfoOf(s *txn.Status) TransactionInfo {
	info := TransactionInfo{ID: s.ID, User: s.User, ProducerID: s.Producer.ID, Epoch: s.Producer.Epoch, State: s.State.String(),
		Timeout: s.Timeout, Changed: time.Unix(0, s.Changed)}
	if s.Began != 0 {
		info.Began = time.Unix(0, s.Began)
	}
	return info
}

// Transactions lists the transactional IDs that the user may describe, in no particular order. An error ends the
// iteration.
func (c *Client) Transactions(ctx context.Context) iter.Seq2[TransactionInfo, error] {
	return func(yield func(TransactionInfo, error) bool) {
		for page := (txn.Listing{More: true}); page.More; {
			if err := c.link.Ask(ctx, protocol.OpTxnList, "", &txn.List{Coordinator: page.Coordinator, After: page.After}, &page); err != nil {
				yield(TransactionInfo{}, err)
				return
			}
			for i := range page.Items {
				if !yield(transactionInfoOf(&page.Items[i]), nil) {
					return
				}
			}
		}
	}
}

// DescribeTransaction returns the state of a transactional ID.
func (c *Client) DescribeTransaction(ctx context.Context, id string) (TransactionInfo, error) {
	first, err := c.describeTransaction(ctx, id, 0)
	if err != nil {
		return TransactionInfo{}, err
	}
	info := transactionInfoOf(&first.Status)
	info.Partitions = map[string][]uint32{}
	for page := first; page.Status.Serial == first.Status.Serial; { // later pages may be of the next transaction
		for _, p := range page.Partitions {
			info.Partitions[p.Topic] = append(info.Partitions[p.Topic], p.Number)
		}
		if page.Next == 0 {
			break
		}
		if page, err = c.describeTransaction(ctx, id, page.Next); err != nil {
			return TransactionInfo{}, err
		}
	}
	return info, nil
}

// describeTransaction fetches one page of a transactional ID's description, leaving out the first skip partitions.
func (c *Client) describeTransaction(ctx context.Context, id string, skip uint32) (page txn.Description, err error) {
	if err := txn.ValidID(id); err != nil {
		return page, err
	}
	err = c.link.Ask(ctx, protocol.OpTxnDescribe, id, &txn.Describe{Skip: skip}, &page)
	return page, err
}

// AbortTransaction aborts the open transaction of a transactional ID, so that the readers of its partitions go on.
func (c *Client) AbortTransaction(ctx context.Context, id string) error {
	page, err := c.describeTransaction(ctx, id, 0)
	if err != nil {
		return err
	}
	return c.link.Ask(ctx, protocol.OpTxnForce, id, &txn.Force{Serial: page.Status.Serial}, nil)
}
