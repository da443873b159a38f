package activity

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Overview is the reply to OVERVIEW. It has only what the user may describe.
type Overview struct {
	Problems    []Problem     `json:"problems" doc:"Those of /v1/health on each node; under the check unread, topics whose names look misspelled; under expiry, certificates that expire soon. Up to 10 s old."`
	Queues      []NamedQueue  `json:"queues" doc:"Up to 10 queues that are neither idle nor healthy, the most urgent first."`
	DeadLetters []NamedQueue  `json:"dead_letters" doc:"Up to 10 dead-letter topics, the fullest first."`
	Groups      []LaggedGroup `json:"groups" doc:"Up to 10 consumer groups that do not keep up, the most urgent first."`
	Unread      []UnreadTopic `json:"unread_topics,omitempty" doc:"Up to 10 topics that have received messages in the last hour, but have no queue, group or reader, the fullest first."`
	Doubts      []Doubt       `json:"transactions_in_doubt,omitempty" doc:"Transactions that stay open until an operator ends them, once for each of their topics, as far as the reply has room. Up to 10 s old."`
	More        Unlisted      `json:"more" doc:"How many more need attention, as of the nodes' last samples."`
	Unmeasured  int           `json:"nodes_unmeasured" doc:"Nodes that are down. What only they lead is missing."`
	Cluster     *Cluster      `json:"cluster,omitzero" doc:"Absent without the right to describe the cluster."`
}

// UnreadTopic is a topic that receives messages which nothing reads.
type UnreadTopic struct {
	Topic    string `json:"topic"`
	Messages uint64 `json:"messages" doc:"Received since it was last read, or since its leaders started."`
}

// Unlisted counts what the lists of an overview have no room for.
type Unlisted struct {
	Queues      int `json:"queues"`
	DeadLetters int `json:"dead_letters"`
	Groups      int `json:"groups"`
}

// Problem is one thing that is wrong on a node.
type Problem struct {
	Node  string `json:"node,omitzero" doc:"Its client address. Absent on a standalone broker."`
	Check string `json:"check"`
	Topic string `json:"topic,omitzero"`
	Text  string `json:"text"`
}

// NamedQueue is a queue in a list.
type NamedQueue struct {
	Topic   string `json:"topic"`
	Name    string `json:"name"`
	Urgency int    `json:"urgency" doc:"Higher is more urgent. Compare it only within one response."`
	Figures
}

// LaggedGroup is a consumer group in a list.
type LaggedGroup struct {
	Name      string `json:"name"`
	Urgency   int    `json:"urgency" doc:"As for queues."`
	Lag       uint64 `json:"lag" doc:"At most this many messages wait in the measured partitions."`
	State     State  `json:"state"`
	Diagnosis string `json:"diagnosis"`
}

// Cluster is the nodes of a cluster, or a standalone broker, as of their last samples.
type Cluster struct {
	Clustered       bool   `json:"clustered" doc:"false for a standalone broker, which is the only node."`
	Topics          uint64 `json:"topics"`
	Partitions      uint64 `json:"partitions"`
	WithoutLeader   uint64 `json:"partitions_without_leader"`
	UnderReplicated uint64 `json:"partitions_under_replicated"`
	Now             Load   `json:"now" doc:"The sum of the nodes' last samples."`
	Nodes           []Node `json:"nodes"`
}

// Node is a member of a cluster, or a standalone broker.
type Node struct {
	ID             string `json:"id,omitzero"`
	Client         string `json:"client,omitzero"`
	Peer           string `json:"peer,omitzero"`
	Zone           string `json:"zone,omitzero"`
	Version        string `json:"version,omitzero"`
	Self           bool   `json:"self" doc:"It is the node that answered."`
	MetadataLeader bool   `json:"metadata_leader"`
	Up             bool   `json:"up"`
	Error          string `json:"error,omitzero" doc:"Why it is down, or why it has no usage."`
	Usage          *Usage `json:"usage,omitzero"`
}

// Usage is a node's last sample.
type Usage struct {
	Load
	Leaders         uint64 `json:"leaders"`
	Replicas        uint64 `json:"replicas"`
	UnderReplicated uint64 `json:"partitions_under_replicated" doc:"Of those that it leads."`
	InMemory        uint64 `json:"in_memory_bytes,omitzero" doc:"The size of a broker that keeps its data in memory."`
}

// ConsoleClient is the client name of the connections that serve the console's requests. What they read is not in
// Load.Delivered.
const ConsoleClient = "http-console"

// Load is one node or the sum of several at one time.
type Load struct {
	Time        time.Time `json:"time"`
	Published   float64   `json:"published_per_second"`
	Delivered   float64   `json:"delivered_per_second"`
	Acked       float64   `json:"acked_per_second"`
	BytesIn     float64   `json:"bytes_in_per_second"`
	BytesOut    float64   `json:"bytes_out_per_second"`
	FlushMedian float64   `json:"flush_median_seconds,omitzero" doc:"Of the slowest node. Absent if nothing was flushed."`
	FlushP99    float64   `json:"flush_p99_seconds,omitzero"`
	DiskFree    uint64    `json:"disk_free_bytes"`
	DiskTotal   uint64    `json:"disk_total_bytes"`
	Memory      uint64    `json:"memory_bytes" doc:"Resident."`
	Connections uint64    `json:"connections" doc:"Of clients, over TCP and HTTP. A gateway counts with its own connections to the broker."`
	Partial     bool      `json:"partial,omitzero" doc:"It lacks a node that is down, or has restarted since."`
}

// Add adds another node.
func (l *Load) Add(o *Load) {
	if o.Time.After(l.Time) {
		l.Time = o.Time
	}
	l.Published, l.Delivered, l.Acked = Round(l.Published+o.Published), Round(l.Delivered+o.Delivered), Round(l.Acked+o.Acked)
	l.BytesIn, l.BytesOut = Round(l.BytesIn+o.BytesIn), Round(l.BytesOut+o.BytesOut)
	l.FlushMedian, l.FlushP99 = max(l.FlushMedian, o.FlushMedian), max(l.FlushP99, o.FlushP99)
	l.DiskFree, l.DiskTotal, l.Memory, l.Connections = l.DiskFree+o.DiskFree, l.DiskTotal+o.DiskTotal, l.Memory+o.Memory, l.Connections+o.Connections
}

// AppendTo appends the message to dst. If it is too large for one frame, it is shortened until it fits: first the
// transactions in doubt and the problems, then the nodes, and last the queues and groups, which are then counted in
// More.
func (m *Overview) AppendTo(dst []byte) []byte {
	fit := *m
	for {
		switch text := encode(&fit); {
		case len(text) <= maxReply:
			return protocol.AppendStr(dst, text)
		case len(fit.Doubts) > max(1, len(fit.Problems)):
			fit.Doubts = fit.Doubts[:len(fit.Doubts)/2]
		case len(fit.Problems) > 1:
			fit.Problems = fit.Problems[:len(fit.Problems)/2]
		case fit.Cluster != nil && len(fit.Cluster.Nodes) > 1:
			fit.Cluster = new(*fit.Cluster)
			fit.Cluster.Nodes = fit.Cluster.Nodes[:len(fit.Cluster.Nodes)-1]
		// Only names that consist of escapes make the queues and groups too large.
		default: // names that consist of escapes
			fit.Queues, fit.Groups = fit.Queues[:len(fit.Queues)/2], fit.Groups[:len(fit.Groups)/2]
			fit.More.Queues, fit.More.Groups = m.More.Queues+len(m.Queues)-len(fit.Queues), m.More.Groups+len(m.Groups)-len(fit.Groups)
		}
	}
}

// Decode reads the message from src.
func (m *Overview) Decode(src []byte) error { return decode(src, m) }

// History is the reply to OVERVIEW_HISTORY.
type History struct {
	Points []Load `json:"points" doc:"The sum of all nodes, every 30 s for the last hour, the oldest first."`
}

// AppendTo appends the message to dst.
func (m *History) AppendTo(dst []byte) []byte { return protocol.AppendStr(dst, encode(m)) }

// Decode reads the message from src.
func (m *History) Decode(src []byte) error { return decode(src, m) }
