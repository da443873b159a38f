package cluster

import (
	"bytes"
	"context"
	"encoding/binary"
	"sync"
	"time"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol/nodeop"
)

// memoryInterval is the pause between two exchanges of memory reports, and how long one may take. State can exceed a
// node's budget by what the other nodes add in that time.
const memoryInterval = time.Second

// serveMemory answers exchangeMemory on another node with this node's memory report. The request is the hash of the
// last report that the caller has. The reply is empty if that report is still current, so that idle nodes send little.
func (n *Node) serveMemory(_ context.Context, from meta.NodeID, request []byte) ([]byte, error) {
	report := n.host.MemoryReport(from)
	encoded := report.AppendTo(nil)
	if bytes.Equal(request, reportDigest(encoded)) {
		return nil, nil
	}
	return encoded, nil
}

// reportDigest returns the hash by which two nodes tell whether an encoded memory report has changed.
func reportDigest(encoded []byte) []byte {
	return binary.BigEndian.AppendUint64(nil, xxhash.Sum64(encoded))
}

// exchangeMemory fetches the other nodes' memory reports once per memoryInterval and passes them to the broker, until
// the node is closed. A report says how much state a node holds in memory and how much room it has. The broker needs
// that because after a failover one node must hold the state of another's partitions.
func (n *Node) exchangeMemory() {
	var replies map[meta.NodeID][]byte
	for concurrent.Sleep(n.life, memoryInterval) == nil {
		replies = n.askMemory(replies)
		reports := make(map[meta.NodeID]budget.Report, len(replies))
		for node, reply := range replies {
			var report budget.Report
			if report.Decode(reply) == nil {
				reports[node] = report
			}
		}
		n.host.ApplyMemoryReports(n.self, reports)
	}
}

// askMemory returns the encoded memory reports of the other nodes that answer in time. last has the reports of the
// previous round. A node whose report is unchanged sends an empty reply, and its entry is then taken from last.
func (n *Node) askMemory(last map[meta.NodeID][]byte) map[meta.NodeID][]byte {
	ctx, cancel := context.WithTimeout(n.life, memoryInterval)
	defer cancel()
	var mu sync.Mutex
	replies := make(map[meta.NodeID][]byte)
	members := n.peers()
	concurrent.Each(members, len(members), func(m meta.Node) {
		if m.ID == n.self || !n.net.Up(m.ID) {
			return
		}
		reply, err := n.net.Call(ctx, m.ID, nodeop.Memory, reportDigest(last[m.ID]))
		if err != nil {
			return // what was reserved for its partitions stays reserved
		}
		if len(reply) == 0 {
			reply = last[m.ID]
		}
		mu.Lock()
		defer mu.Unlock()
		replies[m.ID] = reply
	})
	return replies
}
