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
type GroupPartition struct{ Partition, Epoch uint32 }

// GroupHeld is a list entry with partitions of one topic.
//
//	topic str | count u32 | count × ( partition u32 | epoch u32 )
type GroupHeld struct {
	Topic string
	Items []GroupPartition
}

// AppendTo appends the message to dst.
func (m *GroupHeld) AppendTo(dst []byte) []byte {
	dst = appendU32(appendString(dst, m.Topic), uint32(len(m.Items)))
	for _, it := range m.Items {
		dst = appendU32(appendU32(dst, it.Partition), it.Epoch)
	}
	return dst
}

// Decode reads the message from src.
func (m *GroupHeld) Decode(src []byte) error {
	c := cursor{b: src}
	c.heldOf(m, MaxGroupHeld)
	return c.done("list of partitions")
}

// heldOf reads a list of at most so many partitions and tells how many are left.
func (c *cursor) heldOf(m *GroupHeld, partitions int) (left int) {
	*m = GroupHeld{Topic: c.str()}
	if n := c.count(partitions, 8); n > 0 {
		m.Items, partitions = make([]GroupPartition, n), partitions-n
	}
	for i := range m.Items {
		m.Items[i] = GroupPartition{c.u32(), c.u32()}
	}
	return partitions
}

func appendHeld(dst []byte, list []GroupHeld) []byte {
	dst = appendU32(dst, uint32(len(list)))
	for i := range list {
		dst = list[i].AppendTo(dst)
	}
	return dst
}

// held reads lists of at most so many topics and, together, partitions.
func (c *cursor) held(topics, partitions int) (list []GroupHeld) {
	if n := c.count(topics, 6); n > 0 {
		list = make([]GroupHeld, n)
	}
	for i := range list {
		partitions = c.heldOf(&list[i], partitions)
	}
	return list
}

// GroupStart is a partition, an owner epoch and an offset: the group's current position, or the one that it commits.
type GroupStart struct {
	Partition uint32
	Epoch     uint32 // for SUBSCRIBE and COMMIT; applications can also use it as a fencing token
	Committed uint64 // the group's next offset to read; NoStop = never committed
}

func appendStarts(dst []byte, list []GroupStart) []byte {
	dst = appendU32(dst, uint32(len(list)))
	for _, it := range list {
		dst = appendU64(appendU32(appendU32(dst, it.Partition), it.Epoch), it.Committed)
	}
	return dst
}

// starts reads a list into dst's memory where there is enough.
func (c *cursor) starts(dst []GroupStart, most int) []GroupStart {
	n := c.count(most, 16)
	if n == 0 {
		return dst[:0]
	}
	if dst = dst[:0]; cap(dst) < n {
		dst = make([]GroupStart, 0, n)
	}
	for range n {
		dst = append(dst, GroupStart{c.u32(), c.u32(), c.u64()})
	}
	return dst
}

// GroupAssigned lists partitions of one topic that are assigned to a member.
//
//	topic str | count u32 | count × ( partition u32 | epoch u32 | committed u64 )
type GroupAssigned struct {
	Topic string
	Items []GroupStart
}

// AppendTo appends the message to dst.
func (m *GroupAssigned) AppendTo(dst []byte) []byte {
	return appendStarts(appendString(dst, m.Topic), m.Items)
}

// Decode reads the message from src.
func (m *GroupAssigned) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupAssigned{c.str(), c.starts(nil, MaxGroupPush)}
	return c.done("list of assigned partitions")
}

// GroupJoin joins the group in the key, or rejoins it after a lost connection or with other topics. A rejoining
// member keeps its partitions until a push changes them. The two lists are the topics and the held partitions.
//
//	flags u16 | member u64 | sessionMillis u32 | instance str | client str | count u32 | count × ( topic str ) | count u32 | count × ( groupheld )
type GroupJoin struct {
	Flags         uint16
	Member        uint64      // chosen at random by the client and kept across connections; neither 0 nor 2^64 − 1
	SessionMillis uint32      // the member is removed after this much silence, MinSession to MaxSession; 0 = 6 s, or 10 s with an instance name
	Instance      string      // static membership: a name that is unique in the group and kept across restarts of the process; empty = none; at most 200 bytes
	Client        string      // display name; at most 200 bytes
	Topics        []string    // 1 to MaxGroupTopics; a missing topic is created or refused as by OPEN, or waited for with GroupReturns
	Held          []GroupHeld // the partitions that the member believes it owns, including revoked ones that it has not released
}

// AppendTo appends the message to dst.
func (m *GroupJoin) AppendTo(dst []byte) []byte {
	dst = appendU16(dst, m.Flags)
	dst = appendU64(dst, m.Member)
	dst = appendU32(dst, m.SessionMillis)
	dst = appendString(dst, m.Instance)
	dst = appendString(dst, m.Client)
	dst = appendU32(dst, uint32(len(m.Topics)))
	for _, t := range m.Topics {
		dst = appendString(dst, t)
	}
	return appendHeld(dst, m.Held)
}

// Decode reads the message from src.
func (m *GroupJoin) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupJoin{Flags: c.u16(), Member: c.u64(), SessionMillis: c.u32(), Instance: c.str(), Client: c.str()}
	if n := c.count(MaxGroupTopics, 2); n > 0 {
		m.Topics = make([]string, n)
	}
	for i := range m.Topics {
		m.Topics[i] = c.str()
	}
	m.Held = c.held(MaxGroupTopics, MaxGroupHeld)
	return c.done("GROUP_JOIN")
}

// GroupPush is every successful response to a GROUP_JOIN. The first has sequence 0 and empty lists. Push 1 follows
// at once, even if it is empty, and from then on coordinator and member agree. A push changes the member's
// assignment and does not interrupt other partitions. The lists are applied in order: lost, revoke, assign.
// Repeating an assignment or a revoke has no effect.
//
//	sequence u64 | epoch u64 | sessionMillis u32 | heartbeatMillis u32 | graceMillis u32 | handoffMillis u32 |
//	count u32 | count × ( groupheld ) | count u32 | count × ( groupheld ) | count u32 | count × ( groupassigned )
type GroupPush struct {
	Sequence        uint64          // 1, 2, … within this JOIN; GROUP_HEARTBEAT repeats the last one applied
	Epoch           uint64          // the number of target assignments computed so far
	SessionMillis   uint32          // the member is removed after this much silence (6 s, 10 s with an instance name, or as requested)
	HeartbeatMillis uint32          // the interval of GROUP_HEARTBEAT: a third of the session, at most 2 s
	GraceMillis     uint32          // after a revoke: time to finish or abandon current work before committing and releasing (300 ms)
	HandoffMillis   uint32          // after a revoke: time until the partition is reassigned anyway (700 ms; 5 min with GroupPatient)
	Lost            []GroupHeld     // reassigned or deleted: drop at once if held under this epoch; no release is needed, and commits are refused
	Revoke          []GroupHeld     // stop fetching, finish or abandon within graceMillis, COMMIT, then GROUP_RELEASED
	Assign          []GroupAssigned // GROUP_SUBSCRIBE from committed, under the epoch
}

// AppendTo appends the message to dst.
func (m *GroupPush) AppendTo(dst []byte) []byte {
	dst = appendU64(dst, m.Sequence)
	dst = appendU64(dst, m.Epoch)
	dst = appendU32(dst, m.SessionMillis)
	dst = appendU32(dst, m.HeartbeatMillis)
	dst = appendU32(dst, m.GraceMillis)
	dst = appendU32(dst, m.HandoffMillis)
	dst = appendHeld(dst, m.Lost)
	dst = appendHeld(dst, m.Revoke)
	dst = appendU32(dst, uint32(len(m.Assign)))
	for i := range m.Assign {
		dst = m.Assign[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *GroupPush) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupPush{Sequence: c.u64(), Epoch: c.u64(), SessionMillis: c.u32(), HeartbeatMillis: c.u32(), GraceMillis: c.u32(), HandoffMillis: c.u32(),
		Lost: c.held(MaxGroupPush, MaxGroupPush), Revoke: c.held(MaxGroupPush, MaxGroupPush)}
	if n := c.count(MaxGroupPush, 6); n > 0 {
		m.Assign = make([]GroupAssigned, n)
	}
	left := MaxGroupPush
	for i := range m.Assign {
		m.Assign[i] = GroupAssigned{c.str(), c.starts(nil, left)}
		left -= len(m.Assign[i].Items)
	}
	return c.done("GROUP_JOIN push")
}

// GroupHeartbeat keeps a membership alive.
//
//	member u64 | sequence u64 | told u8 | count u32 | count × ( groupheld )
type GroupHeartbeat struct {
	Member   uint64
	Sequence uint64      // of the last GroupPush applied; 0 = none since GROUP_JOIN
	Told     bool        // Held is complete; false if it was omitted, for its length or to save bytes
	Held     []GroupHeld // the partitions that the member owns, including revoked ones that it has not released
}

// AppendTo appends the message to dst.
func (m *GroupHeartbeat) AppendTo(dst []byte) []byte {
	dst = appendU64(dst, m.Member)
	dst = appendU64(dst, m.Sequence)
	dst = append(dst, b2u(m.Told))
	return appendHeld(dst, m.Held)
}

// Decode reads the message from src.
func (m *GroupHeartbeat) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupHeartbeat{Member: c.u64(), Sequence: c.u64(), Told: c.u8() != 0, Held: c.held(MaxGroupTopics, MaxGroupHeld)}
	return c.done("GROUP_HEARTBEAT")
}

// GroupReleased reports that the member has stopped reading partitions, and that its commits were answered. One that
// was not revoked is assigned again under a new epoch; up to release 0.5.0 it is ignored, as lost ones are. GROUP_LEAVE
// uses it without items, and releases everything.
//
//	member u64 | count u32 | count × ( groupheld )
type GroupReleased struct {
	Member uint64
	Items  []GroupHeld
}

// AppendTo appends the message to dst.
func (m *GroupReleased) AppendTo(dst []byte) []byte {
	return appendHeld(appendU64(dst, m.Member), m.Items)
}

// Decode reads the message from src.
func (m *GroupReleased) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupReleased{Member: c.u64(), Items: c.held(MaxGroupTopics, MaxGroupHeld)}
	return c.done("GROUP_RELEASED")
}

// GroupSubscribe is Subscribe for a group. It is refused with FENCED unless epoch is that of the group's newest
// OWNER record in the partition, or 0 while there is none. The subscription ends with FENCED when another OWNER
// record is appended.
//
//	group str | epoch u32 | subscribe
type GroupSubscribe struct {
	Group     string
	Epoch     uint32
	Subscribe Subscribe
}

// AppendTo appends the message to dst.
func (m *GroupSubscribe) AppendTo(dst []byte) []byte {
	return m.Subscribe.AppendTo(appendU32(appendString(dst, m.Group), m.Epoch))
}

// Decode reads the message from src.
func (m *GroupSubscribe) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupSubscribe{Group: c.str(), Epoch: c.u32(), Subscribe: c.subscribe()}
	return c.done("GROUP_SUBSCRIBE")
}

// FeatureMonotonicCommit in HELLO's reply: the broker accepts CommitMonotonic.
const FeatureMonotonicCommit uint64 = 1 << 11

// CommitMonotonic is a flag of the header of COMMIT: an item below the group's position succeeds and leaves the
// position as it is. A COMMIT that was held up on an abandoned connection then cannot undo later ones.
const CommitMonotonic uint16 = 1 << 0

// Commit stores a group's offsets in partitions of the topic in the key. Each item succeeds or fails independently.
// It is refused with FENCED unless its epoch is that of the group's newest OWNER record in the partition, or 0 while
// there is none, and with OFFSET_OUT_OF_RANGE past the visible end.
//
//	group str | count u32 | count × ( partition u32 | epoch u32 | offset u64 )
type Commit struct {
	Group string
	Items []GroupStart // at most MaxSettleItems
}

// AppendTo appends the message to dst.
func (m *Commit) AppendTo(dst []byte) []byte {
	return appendStarts(appendString(dst, m.Group), m.Items)
}

// Decode reads the message from src, reusing the memory of Items and Group where possible.
func (m *Commit) Decode(src []byte) error {
	c := cursor{b: src}
	if group := c.take(int(c.u16())); string(group) != m.Group {
		m.Group = string(group)
	}
	m.Items = c.starts(m.Items, MaxSettleItems)
	return c.done("COMMIT")
}

// Committed requests a group's committed offsets in partitions of the topic in the key.
//
//	group str | count u32 | count × ( partition u32 )
type Committed struct {
	Group      string
	Partitions []uint32 // none = all
}

// AppendTo appends the message to dst.
func (m *Committed) AppendTo(dst []byte) []byte {
	dst = appendU32(appendString(dst, m.Group), uint32(len(m.Partitions)))
	for _, p := range m.Partitions {
		dst = appendU32(dst, p)
	}
	return dst
}

// Decode reads the message from src.
func (m *Committed) Decode(src []byte) error {
	c := cursor{b: src}
	*m = Committed{Group: c.str()}
	for range Room(&m.Partitions, c.count(MaxPartitions, 4)) {
		m.Partitions = append(m.Partitions, c.u32())
	}
	return c.done("COMMITTED")
}

// CommittedReply has the results in the order of the request.
//
//	count u32 | count × ( partition u32 | epoch u32 | committed u64 )
type CommittedReply struct{ Items []GroupStart }

// AppendTo appends the message to dst.
func (m *CommittedReply) AppendTo(dst []byte) []byte { return appendStarts(dst, m.Items) }

// Decode reads the message from src.
func (m *CommittedReply) Decode(src []byte) error {
	c := cursor{b: src}
	m.Items = c.starts(nil, MaxPartitions)
	return c.done("COMMITTED reply")
}

// Seek moves a group's offsets, even while it runs. The owners lose the partitions, and get them back under new
// epochs at the new positions. All positions are resolved before anything changes.
//
//	group str | flags u16 | count u32 | count × ( partition u32 | position )
type Seek struct {
	Group string
	Flags uint16
	Items []OffsetsItem
}

// AppendTo appends the message to dst.
func (m *Seek) AppendTo(dst []byte) []byte {
	return (&Offsets{m.Items}).AppendTo(appendU16(appendString(dst, m.Group), m.Flags))
}

// Decode reads the message from src.
func (m *Seek) Decode(src []byte) error {
	c := cursor{b: src}
	*m = Seek{Group: c.str(), Flags: c.u16()}
	for range Room(&m.Items, c.count(MaxPartitions, 13)) {
		m.Items = append(m.Items, OffsetsItem{c.u32(), c.position()})
	}
	return c.done("SEEK")
}

// SeekReply has the group's old and new offsets, in the order of the request.
//
//	count u32 | count × ( partition u32 | before u64 | after u64 )
type SeekReply struct{ Items []SeekItem }

// SeekItem is a partition in which a group moved, or would move.
type SeekItem struct {
	Partition     uint32
	Before, After uint64 // NoStop = never committed
}

// AppendTo appends the message to dst.
func (m *SeekReply) AppendTo(dst []byte) []byte {
	dst = appendU32(dst, uint32(len(m.Items)))
	for _, it := range m.Items {
		dst = appendU64(appendU64(appendU32(dst, it.Partition), it.Before), it.After)
	}
	return dst
}

// Decode reads the message from src.
func (m *SeekReply) Decode(src []byte) error {
	c := cursor{b: src}
	m.Items = nil
	for range Room(&m.Items, c.count(MaxPartitions, 20)) {
		m.Items = append(m.Items, SeekItem{c.u32(), c.u64(), c.u64()})
	}
	return c.done("SEEK reply")
}

// OwnerRecord is the body of an OWNER control record. After it, the partition answers FENCED to every other owner
// epoch of the group. It must have a higher epoch than the previous record or repeat it; replay ignores any other.
// Checkpoints keep the newest record of each group.
//
//	group str | member u64 | epoch u32 | instance str
type OwnerRecord struct {
	Group    string
	Member   uint64 // 0 = none
	Epoch    uint32
	Instance string // of the member; empty = none
}

// AppendTo appends the message to dst.
func (m *OwnerRecord) AppendTo(dst []byte) []byte {
	dst = appendString(dst, m.Group)
	dst = appendU64(dst, m.Member)
	dst = appendU32(dst, m.Epoch)
	return appendString(dst, m.Instance)
}

// Decode reads the message from src.
func (m *OwnerRecord) Decode(src []byte) error {
	c := cursor{b: src}
	*m = OwnerRecord{Group: c.str(), Member: c.u64(), Epoch: c.u32(), Instance: c.str()}
	return c.done("OWNER record")
}
