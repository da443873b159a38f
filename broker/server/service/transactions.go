package service

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/producers"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// encoded is the payload of a response as a coordinator has encoded it.
type encoded []byte

func (e encoded) AppendTo(dst []byte) []byte { return append(dst, e...) }

// callCoordinator passes the request to the coordinator of the transactional ID in its key.
func (c *call) callCoordinator(args Reply) (encoded, error) {
	return c.Broker.CallCoordinator(c.ctx, &txn.Call{Opcode: c.opcode, ID: c.key, User: c.user(), Args: args.AppendTo(nil)})
}

func (c *call) mayDescribeID(transactionalID string) bool {
	return c.may(protocol.RightDescribe, access.ResourceTransaction, transactionalID)
}

var _ = serve(protocol.OpTxnInit, func(c *call, m *txn.Init) (Reply, error) {
	if err := c.Broker.CheckTransactionTimeout(m.Timeout); err != nil { // before the coordinators are created
		return nil, err
	}
	return c.callCoordinator(m)
})

var _ = serve(protocol.OpTxnAdd, func(c *call, m *txn.Add) (Reply, error) { return c.callCoordinator(m) })

var _ = serve(protocol.OpTxnOffsets, func(c *call, m *txn.Offsets) (Reply, error) {
	return nil, c.Broker.HoldOffsets(c.ctx, c.key, m)
})

var _ = serve(protocol.OpTxnEnd, func(c *call, m *txn.EndRequest) (Reply, error) { return c.callCoordinator(m) })

var _ = serve(protocol.OpTxnForce, func(c *call, m *txn.Force) (Reply, error) { return c.callCoordinator(m) })

var _ = serve(protocol.OpTxnList, func(c *call, m *txn.List) (Reply, error) {
	hidden := func(s txn.Status) bool { return !c.mayDescribeID(s.ID) }
	for {
		page, err := c.Broker.ListTransactions(c.ctx, m)
		if err != nil {
			return nil, err
		}
		page.Items = slices.DeleteFunc(page.Items, hidden)
		if page.After == "" {
			return page, nil
		}
		// The position of the next page must not show an ID that the user may not see.
		if len(page.Items) > 0 {
			page.After = page.Items[len(page.Items)-1].ID
			return page, nil
		}
		m.After = page.After
	}
})

var _ = serve(protocol.OpTxnDescribe, func(c *call, m *txn.Describe) (Reply, error) {
	reply, err := c.callCoordinator(m)
	if err != nil {
		return nil, err
	}
	d := new(txn.Description)
	if err := d.Decode(reply); err != nil {
		return nil, err
	}
	hidden := func(p txn.Partition) bool { return !c.may(protocol.RightDescribe, access.ResourceTopic, p.Topic) }
	d.Partitions = slices.DeleteFunc(d.Partitions, hidden)
	return d, nil
})

// producerPageBytes ends a page of PRODUCER_LIST. The rest of the frame is for further epochs of its last producer.
const producerPageBytes = protocol.MaxControlBody * 3 / 4

var _ = serve(protocol.OpProducerList, func(c *call, m *txn.ListProducers) (Reply, error) {
	p, err := c.partition(m.Partition)
	if err != nil {
		return nil, err
	}
	all := slices.DeleteFunc(p.Producers().States(), func(s producers.State) bool {
		return s.ID < m.From || m.OpenOnly && s.Transaction == nil
	})
	slices.SortFunc(all, func(a, b producers.State) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Epoch, b.Epoch))
	})
	page, size := &txn.Producers{Aborted: p.Tracker().CountAborted(m.CountFrom, m.CountTo)}, 0
	for i, s := range all {
		if size > producerPageBytes && s.ID != all[i-1].ID {
			page.Next = s.ID
			break
		}
		item := txn.ProducerState{Producer: txn.Producer(s.Producer), NextSequence: s.NextSequence, LastUse: s.LastUse, First: txn.NoMessage}
		if open := s.Transaction; open != nil {
			item.Began, item.First = open.Began, open.First
			if c.mayDescribeID(open.Owner) {
				item.ID = open.Owner
			}
		}
		page.Items = append(page.Items, item)
		size += txn.MinProducerState + len(item.ID)
	}
	return page, nil
})
