package monitor

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol/access"
)

// findOrphans looks for open transactions that no coordinator will end. It stops in time for the next sample.
func (m *Monitor) findOrphans(ctx context.Context) {
	ctx, cancel := context.WithTimeout(ctx, activity.Interval)
	defer cancel()
	m.options.Broker.FindOrphans(ctx)
}

// localDoubts lists the transactions that the partitions led by this node report as in doubt, once for each transaction
// and topic. It skips partitions that are unavailable.
func (m *Monitor) localDoubts() (list []activity.Doubt) {
	now := m.options.Broker.Now()
	for _, topic := range m.options.Broker.Topics() {
		for _, p := range topic.Partitions() {
			for _, t := range p.Tracker().List() {
				if t.InDoubt() && p.PartLog().Unavailable() == nil {
					list = append(list, activity.Doubt{Topic: topic.Name(), ID: t.Owner, ProducerID: activity.ProducerText(t.ID), Epoch: uint32(t.Epoch),
						Age: activity.Round(time.Duration(now - t.Began).Seconds())})
				}
			}
		}
	}
	return distinctDoubts(list)
}

// distinctDoubts sorts the list, and keeps one entry for each transaction and topic.
func distinctDoubts(list []activity.Doubt) []activity.Doubt {
	compare := func(a, b activity.Doubt) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.ProducerID, b.ProducerID), cmp.Compare(a.Epoch, b.Epoch))
	}
	slices.SortFunc(list, func(a, b activity.Doubt) int { return cmp.Or(compare(a, b), cmp.Compare(b.Age, a.Age)) })
	return slices.CompactFunc(list, func(a, b activity.Doubt) bool { return compare(a, b) == 0 })
}

// doubts returns the transactions in doubt of the whole cluster, as far as a user may see them. It waits for no disk
// and no other node.
func (m *Monitor) doubts(visible Visible, rights Rights) (list []activity.Doubt) {
	for _, d := range distinctDoubts(append(m.localDoubts(), m.remoteHolds().Doubts...)) {
		if !rights.NamedID(d.ID) {
			d.ID = ""
		}
		if visible(access.ResourceTopic, d.Topic) {
			list = append(list, d)
		}
	}
	return list
}
