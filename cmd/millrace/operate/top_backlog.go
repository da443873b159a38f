package operate

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
)

// maxQueried limits the groups and topics queried per sample. Each takes one request.
const maxQueried = 200

// TopGroup is the lag of a consumer group.
type TopGroup struct {
	Name       string   `json:"group"`
	Members    uint32   `json:"members"`
	Lag        uint64   `json:"lag"`         // records
	LagSeconds *float64 `json:"lag_seconds"` // of the partition that is furthest behind; nil = unknown
	Unreadable int      `json:"unreadable"`  // partitions that cannot be read and are not in the lag
}

// TopQueue is the backlog of a subscription.
type TopQueue struct {
	Topic     string `json:"topic"`
	Name      string `json:"subscription"`
	Consumers uint32 `json:"consumers"`
	Ready     uint64 `json:"ready"`
	Leased    uint64 `json:"leased"`
	Retrying  uint64 `json:"retrying"`
	Dead      uint64 `json:"dead"`

	Unreadable int    `json:"unreadable,omitempty"` // partitions that the counts leave out
	Held       uint64 `json:"behind_transaction,omitempty"`
}

func (q *TopQueue) backlog() uint64 { return q.Ready + q.Leased + q.Retrying + q.Held }

// groupsByBacklog returns the groups by descending lag. cut reports that not all were queried.
func groupsByBacklog(ctx context.Context, cl *client.Client) (list []TopGroup, cut bool, err error) {
	list = []TopGroup{}
	for g, err := range cl.Groups(ctx) {
		if err != nil {
			return nil, false, err
		}
		if len(list) == maxQueried {
			cut = true
			break
		}
		info, err := cl.DescribeGroup(ctx, g.Name)
		if err != nil {
			return nil, false, err
		}
		lag := manage.GroupLagOf(info.Partitions...)
		list = append(list, TopGroup{Name: g.Name, Members: g.Members, Lag: lag.Messages, LagSeconds: lag.Seconds, Unreadable: lag.Unreadable})
	}
	slices.SortStableFunc(list, func(a, b TopGroup) int { return cmp.Compare(b.Lag, a.Lag) })
	return list, cut, nil
}

// queuesByBacklog returns the queues of up to maxQueried topics for top, by descending backlog; cut reports that there are more
// topics. skipped names the topics with a partition that has no leader. Their queues are listed with incomplete counts.
func queuesByBacklog(ctx context.Context, cl *client.Client) (list []TopQueue, cut bool, skipped []string, err error) {
	var topics []string
	for t, err := range cl.Topics(ctx) {
		if err != nil {
			return nil, false, nil, err
		}
		if cut = len(topics) == maxQueried; cut {
			break
		}
		topics = append(topics, t.Name)
	}
	hello, err := cl.Broker(ctx)
	if err != nil {
		return nil, false, nil, err
	}
	inCluster := hello.Features&protocol.FeatureRoutes != 0
	view, err := manage.AvailabilityOf(ctx, cl, "")
	if err != nil {
		return nil, false, nil, err
	}
	list, skipped = []TopQueue{}, []string{}
	for _, topic := range topics {
		unreadable := len(view.Unavailable(topic))
		if inCluster && unreadable > 0 { // a standalone broker reports a broken partition among its problems
			skipped = append(skipped, topic)
		}
		// held is the same for all queues of the topic, so it is requested once.
		var held *activity.Held
		for s, err := range view.Subscriptions(ctx, cl, topic) {
			if errors.Is(err, protocol.UnknownTopic) {
				break // it was removed since it was listed
			}
			if err != nil {
				return nil, false, nil, err
			}
			if held == nil {
				found, _ := manage.PinnedByTransactions(ctx, raw.Of(cl), topic, s.Spec.Name) // the other counts are worth showing without it
				held = &found
			}
			n := s.Counts
			list = append(list, TopQueue{topic, s.Spec.Name, uint32(s.Consumers), n.Ready, n.Leased, n.Retrying, n.Dead, unreadable, held.Messages})
		}
	}
	slices.SortStableFunc(list, func(a, b TopQueue) int { return cmp.Compare(b.backlog(), a.backlog()) })
	return list, cut, skipped, nil
}
