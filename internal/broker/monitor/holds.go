package monitor

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/base/bit"
	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/internal/broker/partition"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/protocol"
)

// Only a partition's leader knows what holds it back, and /healthz waits for no other node. So a node that has holds
// reports them to the others after each sample.
const (
	maxReportedHolds = 1000
	holdReportLife   = 3 * activity.Interval // outlasts one lost report
	holdReportWait   = time.Second           // so that a frozen node delays no sample
)

// holdReport replaces the last one of its node.
type holdReport struct {
	Node  uint64
	Holds []health.Hold
}

type receivedHolds struct {
	holds []health.Hold
	until int64 // steady time
}

// Holds returns the queues of the whole cluster that are behind and hold back retention or compaction, by topic and
// name. It waits for no disk and no other node.
func (m *Monitor) Holds() []health.Hold {
	return distinctHolds(append(m.localHolds(), m.remoteHolds()...))
}

func (m *Monitor) localHolds() (holds []health.Hold) {
	for _, t := range m.options.Broker.Topics() {
		for _, p := range t.Partitions() {
			for h := range partition.Holds(partition.Core(p)) {
				if h.Lasting {
					holds = append(holds, health.Hold{Topic: t.Name(), Queue: []byte(h.Subscription), Compaction: h.By == protocol.HeldByCompaction})
				}
			}
		}
	}
	return distinctHolds(holds)
}

func (m *Monitor) remoteHolds() (holds []health.Hold) {
	now := m.options.Broker.Steady()
	m.mu.Lock()
	defer m.mu.Unlock()
	for node, received := range m.holds {
		if now < received.until {
			holds = append(holds, received.holds...)
		} else {
			delete(m.holds, node)
		}
	}
	return holds
}

// distinctHolds sorts holds, and keeps one of those that differ only in their partition.
func distinctHolds(holds []health.Hold) []health.Hold {
	compare := func(a, b health.Hold) int {
		return cmp.Or(cmp.Compare(a.Topic, b.Topic), bytes.Compare(a.Queue, b.Queue),
			cmp.Compare(bit.Of[uint8](a.Compaction), bit.Of[uint8](b.Compaction)))
	}
	slices.SortFunc(holds, compare)
	return slices.CompactFunc(holds, func(a, b health.Hold) bool { return compare(a, b) == 0 })
}

// sendHolds tells the other nodes of this node's holds, or that the last one has ended.
func (m *Monitor) sendHolds(ctx context.Context) {
	if m.options.Cluster == nil {
		return
	}
	holds := m.localHolds()
	if len(holds) == 0 && !m.sentHolds {
		return
	}
	m.sentHolds = len(holds) > 0
	ctx, cancel := context.WithTimeout(ctx, holdReportWait)
	defer cancel()
	report := holdReport{Node: m.self(), Holds: holds[:min(len(holds), maxReportedHolds)]}
	m.askAll(ctx, &query{Holds: &report}) // a node that misses it keeps the last report until that expires
}

func (m *Monitor) receiveHolds(report *holdReport) {
	if report.Node == m.self() {
		return
	}
	until := m.options.Broker.Steady() + int64(holdReportLife)
	m.mu.Lock()
	defer m.mu.Unlock()
	m.holds[report.Node] = receivedHolds{report.Holds, until}
}
