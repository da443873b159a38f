package protocol

// Limits of the group messages. Each is a row of Limits.
const (
	MaxGroupTopics = 64   // topics that a member subscribes to, and topic entries in a list of held partitions
	MaxGroupHeld   = 4096 // partitions in one GROUP_JOIN, GROUP_HEARTBEAT or GROUP_RELEASED
	MaxGroupPush   = 3750 // partitions in one list of a GroupPush, which fit in 60,000 bytes
	MaxGroupItems  = 500  // items in a page of GROUP_LIST or GROUP_DESCRIBE; fewer if names are long
	MinSession     = 1000 // shortest session timeout that a member may request, in ms
	MaxSession     = 1_800_000
)

// GroupPatient in GroupJoin.Flags means that partitions move only after the member releases them, or after 5 min.
const GroupPatient uint16 = 1

// GroupReturns in GroupJoin.Flags means that the member is rejoining. Missing topics are waited for instead of being
// created or refused. If a newer, live process has taken over its instance name, the join fails with EXISTS.
const GroupReturns uint16 = 2

// Further flags of GroupJoin. They are refused with UNSUPPORTED until every node has metadata level 3, which PREFLIGHT
// reports. A group uses the first of the three assignors that any member asks for.
const (
	GroupRange      uint16 = 4 << iota // Kafka's assignor range
	GroupRoundRobin                    // Kafka's assignor roundrobin
	GroupSticky                        // even totals, with few moves
	GroupPartial                       // the member's topics and assignor are not known yet, so no partition is taken from its owner
	GroupYields                        // the member will leave when the group can use its custom assignor
	GroupMore                          // a further GROUP_JOIN has more topics and held partitions; the one response is an empty push
	GroupContinues                     // it continues the connection's last GROUP_JOIN with GroupMore
	GroupDetails                       // Client is a JSON object: the name as "client", the member's "host", and its "handoff" time in ns
)

// MaxGroupTopicsInParts bounds the topics of a member that joins with GroupMore, and the topics of a group.
const MaxGroupTopicsInParts = 2000

// SeekPreview in Seek.Flags reports the result without changing anything.
const SeekPreview uint16 = 1

// GroupPartition is a partition under an owner epoch.
type GroupPartition struct {
	Partition uint32
	Epoch     uint32 // owner epoch
}

// GroupHeld is a list entry with partitions of one topic.
//
//wire:message label=list of partitions
type GroupHeld struct {
	Topic string
	Items []GroupPartition `wire:"max=MaxGroupHeld"`
}

// limitHeld marks the message being decoded as malformed if the topics of a list together have more than limit
// partitions. The generated decoder limits only each topic's own list.
func (c *cursor) limitHeld(list []GroupHeld, limit int) {
	for i := range list {
		limit -= len(list[i].Items)
	}
	c.bad = c.bad || limit < 0
}

// GroupStart is a partition, an owner epoch and an offset: the group's current position, or the one that it commits.
type GroupStart struct {
	Partition uint32
	Epoch     uint32 // of the newest OWNER record, for GROUP_SUBSCRIBE and COMMIT, or as an application's fencing token; 0 = no membership
	Committed uint64 `wire:"means=page"` // the group's next offset to read; 2^64 − 1 (NoStop) = never committed
}

// GroupAssigned lists partitions of one topic that are assigned to a member.
//
//wire:message label=list of assigned partitions
type GroupAssigned struct {
	Topic string
	Items []GroupStart `wire:"max=MaxGroupPush"`
}

// GroupJoin joins the group in the key, or rejoins it after a lost connection or with other topics. A rejoining member
// keeps its partitions until a push changes them.
//
//wire:message label=GROUP_JOIN
type GroupJoin struct {
	Flags         uint16 `wire:"means=join flags"`
	Member        uint64 // chosen at random by the client and kept across connections; neither 0 nor 2^64 − 1
	SessionMillis uint32 // the member is removed after this much silence, 1 s to 30 min; 0 = 6 s, or 10 s with an instance name

	// Instance is a name for static membership, unique in the group and kept across restarts of the process; empty =
	// none; at most 200 bytes.
	Instance string

	Client string      // for display; at most 200 bytes
	Topics []string    `wire:"max=MaxGroupTopics,item=topic"` // 1 to 64 that the member subscribes to; a missing one is created or refused as by OPEN, or waited for with GroupReturns
	Held   []GroupHeld `wire:"max=MaxGroupTopics"`            // the partitions that the member believes it owns, including revoked ones that it has not released
}

func (m *GroupJoin) afterDecode(c *cursor) { c.limitHeld(m.Held, MaxGroupHeld) }

// GroupPush is every successful response to a GROUP_JOIN. The first has sequence 0 and empty lists. Push 1 follows at
// once, even if it is empty, and from then on coordinator and member agree. A push changes the member's assignment and
// does not interrupt other partitions. The lists are applied in order: lost, revoke, assign. Repeating an assignment or
// a revoke has no effect.
//
//wire:message label=GROUP_JOIN push
type GroupPush struct {
	Sequence        uint64          // 1, 2, … within this JOIN; GROUP_HEARTBEAT repeats the last one applied
	Epoch           uint64          // the number of target assignments computed so far
	SessionMillis   uint32          // the member is removed after this much silence (6 s, 10 s with an instance name, or as requested)
	HeartbeatMillis uint32          // the interval of GROUP_HEARTBEAT: a third of the session, at most 2 s
	GraceMillis     uint32          // after a revoke: time to finish current work, without GroupPatient (300 ms)
	HandoffMillis   uint32          // after a revoke: time until the partition is reassigned anyway (700 ms; 5 min with GroupPatient)
	Lost            []GroupHeld     `wire:"max=MaxGroupPush"` // reassigned or deleted: drop at once if held under this epoch; no release is needed, and commits are refused
	Revoke          []GroupHeld     `wire:"max=MaxGroupPush"` // stop fetching, finish the current record, COMMIT, then GROUP_RELEASED
	Assign          []GroupAssigned `wire:"max=MaxGroupPush"` // GROUP_SUBSCRIBE from committed, under the epoch
}

// afterDecode is called by the generated decoder, which limits only the partitions of each topic. It marks the push as
// malformed if one of its three lists has more than MaxGroupPush partitions over all topics.
func (m *GroupPush) afterDecode(c *cursor) {
	c.limitHeld(m.Lost, MaxGroupPush)
	c.limitHeld(m.Revoke, MaxGroupPush)
	assigned := 0
	for i := range m.Assign {
		assigned += len(m.Assign[i].Items)
	}
	c.bad = c.bad || assigned > MaxGroupPush
}

// GroupHeartbeat keeps a membership alive.
//
//wire:message label=GROUP_HEARTBEAT
type GroupHeartbeat struct {
	Member   uint64
	Sequence uint64      // of the last GroupPush applied; 0 = none since GROUP_JOIN
	Told     bool        // held is complete; false if it was omitted, for its length or to save bytes
	Held     []GroupHeld `wire:"max=MaxGroupTopics"` // the partitions that the member owns, including revoked ones that it has not released
}

func (m *GroupHeartbeat) afterDecode(c *cursor) { c.limitHeld(m.Held, MaxGroupHeld) }

// GroupReleased reports that the member has stopped reading partitions, and that its commits were answered. One that
// was not revoked is assigned again under a new epoch. A lost one is ignored. GROUP_LEAVE
// uses it without items, and releases everything.
//
//wire:message label=GROUP_RELEASED
type GroupReleased struct {
	Member uint64
	Items  []GroupHeld `wire:"max=MaxGroupTopics"`
}

func (m *GroupReleased) afterDecode(c *cursor) { c.limitHeld(m.Items, MaxGroupHeld) }

// GroupSubscribe is Subscribe for a group. It is refused with FENCED unless epoch is that of the group's newest OWNER
// record in the partition, or 0 while there is none. The subscription ends with FENCED when another OWNER record is
// appended.
//
//wire:message label=GROUP_SUBSCRIBE
type GroupSubscribe struct {
	Group     string
	Epoch     uint32 // 0 = no membership, allowed while the group has no OWNER record in the partition
	Subscribe Subscribe
}

// FeatureMonotonicCommit in HELLO's reply: the broker accepts CommitMonotonic.
const FeatureMonotonicCommit uint64 = 1 << 11

// CommitMonotonic is a flag of the header of COMMIT: an item below the group's position succeeds and leaves the
// position as it is. A COMMIT that was held up on an abandoned connection then cannot undo later ones.
const CommitMonotonic uint16 = 1 << 0

// Commit stores a group's offsets in partitions of the topic in the key. Each item succeeds or fails independently. It
// is refused with FENCED unless its epoch is that of the group's newest OWNER record in the partition, or 0 while there
// is none, and with OFFSET_OUT_OF_RANGE past the visible end.
//
//wire:message label=COMMIT,reuse
type Commit struct {
	Group string
	Items []GroupStart `wire:"max=MaxSettleItems,rename=Committed offset"` // at most 1,000
}

// Committed requests a group's committed offsets in partitions of the topic in the key.
//
//wire:message label=COMMITTED
type Committed struct {
	Group      string
	Partitions []uint32 `wire:"max=MaxPartitions,item=partition"` // none = all
}

// CommittedReply has the results in the order of the request.
//
//wire:message label=COMMITTED reply
type CommittedReply struct {
	Items []GroupStart `wire:"max=MaxPartitions"`
}

// Seek moves a group's offsets, even while it runs. The owners lose the partitions, and get them back under new epochs
// at the new positions. All positions are resolved before anything changes.
//
//wire:message label=SEEK
type Seek struct {
	Group string
	Flags uint16        `wire:"means=seek flags"`
	Items []OffsetsItem `wire:"max=MaxPartitions"`
}

// SeekReply has the group's old and new offsets, in the order of the request.
//
//wire:message label=SEEK reply
type SeekReply struct {
	Items []SeekItem `wire:"max=MaxPartitions"`
}

// SeekItem is a partition in which a group moved, or would move.
type SeekItem struct {
	Partition uint32
	Before    uint64 `wire:"means=page"` // 2^64 − 1 (NoStop) = never committed
	After     uint64
}

// OwnerRecord is the body of an OWNER control record. After it, the partition answers FENCED to every other owner epoch
// of the group. It must have a higher epoch than the previous record or repeat it; replay ignores any other.
// Checkpoints keep the newest record of each group.
//
//wire:message label=OWNER record
type OwnerRecord struct {
	Group    string
	Member   uint64 // 0 = none
	Epoch    uint32
	Instance string // of the member; empty = none
}
