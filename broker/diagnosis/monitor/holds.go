package monitor

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// Only a partition's leader knows what blocks its retention or its readers, and /healthz waits for no other node. So a
// node that knows of such obstacles reports them to the others after each sample.
const (
	maxReportedHolds = 1000
	holdReportLife   = 3 * activity.Interval // outlasts one lost report
	holdReportWait   = time.Second           // so that a frozen node delays no sample
)

// holdReport lists what blocks the partitions of one node. It replaces that node's last report.
type holdReport struct {
	Node  uint64
	Holds []health.Hold

	Transactions []activity.OpenTransaction `json:",omitempty"`
	Doubts       []activity.Doubt           `json:",omitempty"`
	Failing      []health.FailingGroup      `json:",omitempty"` // from the coordinator of the groups
	Schedules    []string                   `json:",omitempty"` // the topics that have blocked ones
}

type receivedHolds struct {
	holdReport
	until int64 // steady time
}

// Notices words what is in the way in the whole cluster: the queues that refusals have stalled, what has long held back
// retention or compaction, the open transactions that delay readers, the records that hold up groups, and blocked
// schedules. It waits for no disk and no other node.
func (m *Monitor) Notices(to health.Reader) []string {
	remote := m.remoteHolds()
	holds := distinctHolds(append(m.localHolds(), remote.Holds...))
	open := distinctTransactions(append(m.localTransactions(), remote.Transactions...))
	slices.SortFunc(open, oldestFirst)
	failing := distinctFailing(append(m.localFailing(), remote.Failing...))
	blocked := append(m.localBlockedSchedules(), remote.Schedules...)
	slices.Sort(blocked)
	return slices.Concat(to.Stalls(m.Stalls()), to.Holds(holds), to.Transactions(open), to.Failing(failing),
		to.Schedules(slices.Compact(blocked)))
}

// localHolds lists the queues, flows and transactions that have long been blocking retention or compaction in this
// node's partitions.
func (m *Monitor) localHolds() (holds []health.Hold) {
	for _, t := range m.options.Broker.Topics() {
		for _, p := range t.Partitions() {
			for h := range p.Pins() {
				if h.Lasting {
					holds = append(holds, health.Hold{Topic: t.Name(), Name: []byte(h.Subscription),
						Transaction: h.By.IsTransaction(), Compaction: h.By.IsCompaction(), Flow: h.By == protocol.HeldByFlow,
						NoSpace: h.By == protocol.HeldBySpace})
				}
			}
		}
	}
	return distinctHolds(holds)
}

func oldestFirst(a, b activity.OpenTransaction) int {
	return cmp.Or(cmp.Compare(b.Age, a.Age), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// distinctTransactions keeps only the latest report of each partition. After a failover there can be two, because the
// former leader's has not expired yet.
func distinctTransactions(list []activity.OpenTransaction) []activity.OpenTransaction {
	byPartition := func(a, b activity.OpenTransaction) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
	}
	slices.SortFunc(list, func(a, b activity.OpenTransaction) int {
		return cmp.Or(byPartition(a, b), cmp.Compare(b.Offset, a.Offset), cmp.Compare(b.Age, a.Age))
	})
	return slices.CompactFunc(list, func(a, b activity.OpenTransaction) bool { return byPartition(a, b) == 0 })
}

// localTransactions lists the open transactions that hold back the readers of this node's partitions.
func (m *Monitor) localTransactions() (list []activity.OpenTransaction) {
	for _, t := range m.options.Broker.Topics() {
		for _, p := range t.Partitions() {
			if open := p.Tracker().HoldingTransaction(); open != nil {
				list = append(list, *open)
			}
		}
	}
	return list
}

// remoteHolds joins what the other nodes have last reported as blocking their partitions. It drops the reports that
// have expired, such as that of a node that is down.
func (m *Monitor) remoteHolds() (all holdReport) {
	now := m.options.Broker.Steady()
	m.mu.Lock()
	defer m.mu.Unlock()
	for node, received := range m.holds {
		if now < received.until {
			all.Holds = append(all.Holds, received.Holds...)
			all.Transactions = append(all.Transactions, received.Transactions...)
			all.Doubts = append(all.Doubts, received.Doubts...)
			all.Failing = append(all.Failing, received.Failing...)
			all.Schedules = append(all.Schedules, received.Schedules...)
		} else {
			delete(m.holds, node)
		}
	}
	return all
}

// distinctHolds sorts holds, and keeps one of those that differ only in their partition.
func distinctHolds(holds []health.Hold) []health.Hold {
	compare := func(a, b health.Hold) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), bytes.Compare(a.Name, b.Name),
			cmp.Compare(bit.Of[uint8](a.Transaction), bit.Of[uint8](b.Transaction)),
			cmp.Compare(bit.Of[uint8](a.Flow), bit.Of[uint8](b.Flow)),
			cmp.Compare(bit.Of[uint8](a.Compaction), bit.Of[uint8](b.Compaction)))
	}
	slices.SortFunc(holds, func(a, b health.Hold) int { // a lack of space comes first, and so is kept
		return cmp.Or(compare(a, b), cmp.Compare(bit.Of[uint8](b.NoSpace), bit.Of[uint8](a.NoSpace)))
	})
	return slices.CompactFunc(holds, func(a, b health.Hold) bool { return compare(a, b) == 0 })
}

// sendHolds tells the other nodes which queues and transactions block retention, compaction or readers in this node's
// partitions, so that each node can warn of all without asking. While there are none it sends nothing, except for one
// empty report that clears the last one.
func (m *Monitor) sendHolds(ctx context.Context) {
	if m.options.Cluster == nil {
		return
	}
	holds, open, doubts := m.localHolds(), m.localTransactions(), m.localDoubts()
	failing, blocked := m.localFailing(), m.localBlockedSchedules()
	held := len(holds)+len(open)+len(doubts)+len(failing)+len(blocked) > 0
	if !held && !m.sentHolds {
		return
	}
	m.sentHolds = held
	ctx, cancel := context.WithTimeout(ctx, holdReportWait)
	defer cancel()
	report := holdReport{Node: m.self(), Holds: holds[:min(len(holds), maxReportedHolds)], Transactions: open[:min(len(open), maxReportedHolds)]}
	report.Doubts = doubts[:min(len(doubts), maxReportedHolds)]
	report.Failing = failing[:min(len(failing), maxReportedHolds)]
	report.Schedules = blocked[:min(len(blocked), maxReportedHolds)]
	m.askAll(ctx, &query{Holds: &report}) // a node that misses it keeps the last report until that expires
}

// receiveHolds stores another node's report of what blocks its partitions, until the report expires or is replaced.
// sendHolds also sends it to its own node, which ignores it.
func (m *Monitor) receiveHolds(report *holdReport) {
	if report.Node == m.self() {
		return
	}
	until := m.options.Broker.Steady() + int64(holdReportLife)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.holds[report.Node] = receivedHolds{*report, until}
}
