package adminwire

import (
	"context"
	"encoding/json"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// Admin is a cluster member, as its server and its HTTP endpoints see it.
type Admin interface {
	BackupSource

	// Status asks every reachable node about the partitions that it leads. With a topic it lists that topic's
	// partitions starting at from. Without one it lists the partitions that need attention, of the topics that
	// visible accepts.
	Status(ctx context.Context, topic string, from uint32, visible func(topic string) bool) (*Status, error)
	// Transfer moves the leadership of a partition, or of the metadata group if topic is empty.
	Transfer(ctx context.Context, topic string, m *Transfer) error
	// Verify does one step of a comparison of the replicas of a partition, or of the metadata group if topic is empty.
	Verify(ctx context.Context, topic string, m *VerifyRequest) (*Comparison, error)
	// Routes lists the nodes and, with a topic, where its partitions are. It asks no other node.
	Routes(topic string) (*Routes, error)
	// Change starts or cancels the move of a replica or the removal of a node.
	Change(ctx context.Context, topic string, m *Change) (*ChangeReply, error)
	// Restartable returns nil if stopping this node leaves every partition its quorum, and otherwise the reason.
	Restartable(ctx context.Context) error
	// Synced returns nil if every replica on this node has caught up with its leader, and otherwise the reason.
	Synced(ctx context.Context) error
	// Stats returns the numbers that STATS adds on a member. It asks no other node.
	Stats() []protocol.Stat
	// Problems describes what is wrong with the cluster as this node sees it. It names no topic.
	Problems() []string
}

// ErrStandalone answers cluster requests on a broker that is not a member.
var ErrStandalone = &protocol.Error{Code: protocol.Unsupported, Detail: "this broker is not a member of a cluster",
	Hint: "start one with: millrace dev --nodes 3"}

// StatusRequest asks for the nodes of the cluster, and for the partitions of the key's topic or, without a key, those
// that need attention.
//
//wire:message name=ClusterStatus,label=CLUSTER_STATUS
type StatusRequest struct {
	From uint32 // first partition of the page
}

// StatusReply is one page of the status.
//
// It holds a Status as JSON, so that fields can be added.
//
//wire:message name=ClusterStatusReply,label=CLUSTER_STATUS reply
type StatusReply struct {
	JSON string // the object that millrace cluster status -o json prints; later versions may add fields
}

// Status is the state of a cluster, as one node can find it out.
type Status struct {
	Cluster  string    `json:"cluster"` // 16 hex digits
	Node     string    `json:"node"`    // id of the node that answered
	Nodes    []Node    `json:"nodes"`
	Metadata Partition `json:"metadata"`

	Balancing string `json:"balancing,omitempty"` // what the balancer does or waits for, for people

	Upgrade         string `json:"upgrade,omitempty"` // an UpgradeState
	PreviousRelease string `json:"previous_release,omitempty"`
	CanReturn       *bool  `json:"can_return,omitempty"` // to PreviousRelease
	Stale           bool   `json:"stale,omitempty"`      // the node could not bring its metadata up to date

	// Counts of the topic's partitions, or of all partitions.
	Total           int `json:"partitions_total"`
	WithoutLeader   int `json:"partitions_without_leader"`
	UnderReplicated int `json:"partitions_under_replicated"`         // have a leader, and too few replicas in sync
	Moving          int `json:"partitions_moving"`                   // are changing their replicas
	ZoneDependent   int `json:"partitions_zone_dependent,omitempty"` // have a CriticalZone

	Partitions []Partition `json:"partitions"`
	More       bool        `json:"more,omitempty"` // Partitions is cut short

	// Without a topic, the critical zones of the first few partitions, by TOPIC/PARTITION. That alone does not put them
	// into Partitions, which stays empty in a healthy cluster.
	ZoneExamples map[string]string `json:"critical_zones,omitempty"`

	CutLinks []string `json:"cut_links,omitempty"` // each says which node reaches which only through a third, and why
}

// Node is one member.
type Node struct {
	ID       string `json:"id"` // 16 hex digits
	Client   string `json:"client"`
	Peer     string `json:"peer"`
	Zone     string `json:"zone,omitempty"`
	Version  string `json:"version,omitempty"`       // of its program, when it was last reachable
	Holds    bool   `json:"holds_upgrade,omitempty"` // it had upgrade.hold then
	Up       bool   `json:"up"`
	Error    string `json:"error,omitempty"` // why it is not up
	Unfit    string `json:"unfit,omitempty"` // why it leads only what no other node can, such as "disk full"
	Leaders  int    `json:"leaders"`         // among the counted partitions
	Replicas int    `json:"replicas"`

	Leaving  int  `json:"replicas_leaving,omitempty"` // are moving away; not counted in Replicas
	Removing bool `json:"removing,omitempty"`

	Clock            ClockState `json:"clock,omitempty"`
	ClockAheadMillis int64      `json:"clock_ahead_ms,omitempty"` // see Clock.AheadMillis

	// The CopyProgress of a node that is catching up; only in the status of all topics.
	CopyBytesLeft      uint64 `json:"copy_bytes_left,omitempty"`
	CopyBytesTotal     uint64 `json:"copy_bytes_total,omitempty"`
	CopyBytesPerSecond uint64 `json:"copy_bytes_per_second,omitempty"`
	CopySecondsLeft    uint64 `json:"copy_seconds_left,omitempty"`
}

// Partition is the state of one Raft group.
type Partition struct {
	Topic     string    `json:"topic,omitempty"`
	Partition uint32    `json:"partition"`
	Leader    string    `json:"leader"` // client address; empty = none
	Term      uint32    `json:"term"`
	Commit    uint64    `json:"commit"` // index of the last committed frame
	Replicas  []Replica `json:"replicas"`

	Moving  bool      `json:"moving,omitempty"`
	Leaving []Replica `json:"leaving,omitempty"` // serve until Replicas have caught up, and may include the leader

	CriticalZone string `json:"critical_zone,omitempty"` // without it there is no majority, although a safer placement exists
}

// Replica is one copy of a partition, as the leader sees it.
type Replica struct {
	Node   string `json:"node"`   // id
	Client string `json:"client"` // the node's client address
	State  State  `json:"state"`
	Lag    uint64 `json:"lag"` // committed frames that it lacks

	LagBytes uint64 `json:"lag_bytes,omitempty"` // what it has to copy; 0 while it is in sync or down

	Problem  string `json:"problem,omitempty"`   // its damage, and why it is not being rebuilt
	DiskFull bool   `json:"disk_full,omitempty"` // it takes no messages, even if it has all that are committed

	Voter   bool `json:"voter,omitempty"`
	Joining bool `json:"joining,omitempty"` // a move waits for it to become a voter
}

// State is the condition of a replica.
type State string

// The states of a replica.
const (
	Leader     State = "leader"
	InSync     State = "in-sync"
	Behind     State = "behind"     // reachable, and catching up
	Copying    State = "copying"    // receiving a snapshot
	Joining    State = "joining"    // not yet a voter
	Damaged    State = "damaged"    // has lost frames
	Rebuilding State = "rebuilding" // replaces a damaged copy on its node, and has not caught up
	Down       State = "down"
	NoLeader   State = "no-leader" // its node is up, and the partition has no leader
)

// Current reports whether the replica holds everything that is committed.
func (s State) Current() bool { return s == Leader || s == InSync }

// AppendTo appends the message to dst.
func (m *Status) AppendTo(dst []byte) []byte {
	b, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings and numbers only
	}
	return (&StatusReply{string(b)}).AppendTo(dst)
}

// Decode reads the message from src.
func (m *Status) Decode(src []byte) error {
	var reply StatusReply
	if err := reply.Decode(src); err != nil {
		return err
	}
	*m = Status{}
	return json.Unmarshal([]byte(reply.JSON), m)
}

// AskStatus asks a broker for the status of the cluster, or with a topic for that of all its partitions, which can take
// several pages. Without a topic, it returns only the first page of the partitions that need attention.
func AskStatus(ctx context.Context, c rpc.Asker, topic string) (*Status, error) {
	var all []Partition
	for {
		page := new(Status)
		if err := c.Ask(ctx, protocol.OpClusterStatus, topic, &StatusRequest{From: uint32(len(all))}, page); err != nil {
			return nil, err
		}
		if topic == "" {
			return page, nil
		}
		all = append(all, page.Partitions...)
		if !page.More || len(page.Partitions) == 0 {
			page.Partitions = all
			return page, nil
		}
	}
}

// Transfer moves the leadership of a partition of the key's topic or, without a key, of the metadata group.
//
//wire:message name=ClusterTransfer,label=CLUSTER_TRANSFER
type Transfer struct {
	Partition uint32
	To        string // a node's client address, peer address, id, or the start of its id
}
