package protocol

// GroupPhase is the rebalancing state of a group or a member.
type GroupPhase uint8

// The phases.
const (
	GroupEmpty       GroupPhase = 0 // no members
	GroupGathering   GroupPhase = 1 // a new target assignment is about to be computed
	GroupReconciling GroupPhase = 2 // partitions are being moved
	GroupStable      GroupPhase = 3 // every member has its target assignment
	GroupAbsent      GroupPhase = 4 // of a member: disconnected
	GroupRevoking    GroupPhase = 5 // of a member: it was asked to release partitions
	GroupWaiting     GroupPhase = 6 // of a member: partitions are being moved to it
)

// Flags of the GROUP_LIST and GROUP_DESCRIBE request headers.
const (
	// GroupsComplete refuses with NoQuorum a page that may lack groups or topics because a leader did not answer.
	GroupsComplete uint16 = 1 << iota
	// GroupsRestore in GROUP_DESCRIBE says that a member has returned. A new coordinator then restores the recorded owners
	// as members, as it does for a GROUP_JOIN.
	GroupsRestore
)

// LagUnreadable as GroupOwnership.Lag means that the partition cannot be read. Committed, End and LagMillis are then
// meaningless.
const LagUnreadable = ^uint64(0)

// LagUnknownMillis as GroupOwnership.LagMillis means that the group never committed, or that its position cannot be
// read.
const LagUnknownMillis = ^uint64(0)

// GroupSummary is one group of a list.
//
//	name str | phase u8 | members u32 | topics u32 | partitions u32 | epoch u64
type GroupSummary struct {
	Name       string
	Phase      GroupPhase
	Members    uint32 // including disconnected ones that may return
	Topics     uint32 // with at least one subscribed member
	Partitions uint32 // of those topics
	Epoch      uint64 // target assignments computed since the coordinator started
}

// AppendTo appends the message to dst.
func (m *GroupSummary) AppendTo(dst []byte) []byte {
	dst = appendString(dst, m.Name)
	dst = append(dst, uint8(m.Phase))
	dst = appendU32(dst, m.Members)
	dst = appendU32(dst, m.Topics)
	dst = appendU32(dst, m.Partitions)
	return appendU64(dst, m.Epoch)
}

// Decode reads the message from src.
func (m *GroupSummary) Decode(src []byte) error {
	c := cursor{b: src}
	*m = c.groupSummary()
	return c.done("group")
}

func (c *cursor) groupSummary() GroupSummary {
	return GroupSummary{Name: c.str(), Phase: GroupPhase(c.u8()), Members: c.u32(), Topics: c.u32(), Partitions: c.u32(), Epoch: c.u64()}
}

// GroupListReply is one page of groups. More is set if another follows.
//
//	more u8 | count u32 | count × ( groupsummary )
type GroupListReply struct {
	More  bool
	Items []GroupSummary
}

// AppendTo appends the message to dst.
func (m *GroupListReply) AppendTo(dst []byte) []byte {
	dst = appendU32(append(dst, b2u(m.More)), uint32(len(m.Items)))
	for i := range m.Items {
		dst = m.Items[i].AppendTo(dst)
	}
	return dst
}

// Decode reads the message from src.
func (m *GroupListReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupListReply{More: c.u8() != 0}
	for range Room(&m.Items, c.count(MaxGroupItems, 23)) {
		m.Items = append(m.Items, c.groupSummary())
	}
	return c.done("GROUP_LIST reply")
}

// GroupDescribe requests a page of the members, then of the partitions, of the group in the key.
//
//	member u64 | topic str | partition u32 | limit u32
type GroupDescribe struct {
	Member    uint64 // members after this number; 2^64 − 1 = none, only partitions
	Topic     string // partitions starting at this topic and partition; empty = from the first
	Partition uint32
	Limit     uint32 // items; 0 = as many as fit
}

// AppendTo appends the message to dst.
func (m *GroupDescribe) AppendTo(dst []byte) []byte {
	dst = appendU64(dst, m.Member)
	dst = appendString(dst, m.Topic)
	dst = appendU32(dst, m.Partition)
	return appendU32(dst, m.Limit)
}

// Decode reads the message from src.
func (m *GroupDescribe) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupDescribe{Member: c.u64(), Topic: c.str(), Partition: c.u32(), Limit: c.u32()}
	return c.done("GROUP_DESCRIBE")
}

// GroupInfo is one page of a group: its members, followed by its partitions. The counts are since the coordinator
// started.
//
//	groupsummary | targets u64 | moves u64 | granted u64 | forced u64 | failed u64 | expired u64 | more u8 |
//	count u32 | count × ( member u64 | instance str | client str | phase u8 | since u64 | deadline u64 | sessionMillis u32 | quietMillis u32 | owned u32 | topics u32 ) |
//	count u32 | count × ( topic str | partition u32 | epoch u32 | owner u64 | target u64 | moving u8 | committed u64 | end u64 | lag u64 | lagMillis u64 )
type GroupInfo struct {
	Summary    GroupSummary
	Targets    uint64 // target assignments computed
	Moves      uint64 // partitions taken from a current member
	Granted    uint64 // partitions assigned
	Forced     uint64 // partitions taken without GROUP_RELEASED
	Failed     uint64 // OWNER records that could not be written
	Expired    uint64 // members removed without GROUP_LEAVE
	More       bool   // request again after the last member or the last partition
	Members    []GroupMember
	Partitions []GroupOwnership
}

// GroupMember describes a member of a group.
type GroupMember struct {
	Member        uint64
	Instance      string
	Client        string
	Phase         GroupPhase
	Since         uint64 // joined, ns since 1970
	Deadline      uint64 // when the member is removed unless it sends something, ns since 1970
	SessionMillis uint32 // the member is removed after this much silence
	QuietMillis   uint32 // since its last request
	Owned         uint32 // partitions
	Topics        uint32 // subscribed
}

// GroupOwnership describes a partition of a group.
type GroupOwnership struct {
	Topic     string
	Partition uint32
	Epoch     uint32
	Owner     uint64 // the current owner; 0 = none
	Target    uint64 // the intended owner; 0 = none
	Moving    bool
	Committed uint64 // NoStop = never
	End       uint64 // visible end
	Lag       uint64 // records from the committed or first retained offset to the end; LagUnreadable = the partition cannot be read
	LagMillis uint64 // from the append of the committed position to that of the newest record; LagUnknownMillis
}

// AppendTo appends the message to dst.
func (m *GroupInfo) AppendTo(dst []byte) []byte {
	dst = m.Summary.AppendTo(dst)
	for _, v := range [...]uint64{m.Targets, m.Moves, m.Granted, m.Forced, m.Failed, m.Expired} {
		dst = appendU64(dst, v)
	}
	dst = append(dst, b2u(m.More))
	dst = appendU32(dst, uint32(len(m.Members)))
	for i := range m.Members {
		k := &m.Members[i]
		dst = appendU64(dst, k.Member)
		dst = appendString(dst, k.Instance)
		dst = appendString(dst, k.Client)
		dst = append(dst, uint8(k.Phase))
		dst = appendU64(dst, k.Since)
		dst = appendU64(dst, k.Deadline)
		dst = appendU32(dst, k.SessionMillis)
		dst = appendU32(dst, k.QuietMillis)
		dst = appendU32(dst, k.Owned)
		dst = appendU32(dst, k.Topics)
	}
	dst = appendU32(dst, uint32(len(m.Partitions)))
	for i := range m.Partitions {
		p := &m.Partitions[i]
		dst = appendString(dst, p.Topic)
		dst = appendU32(dst, p.Partition)
		dst = appendU32(dst, p.Epoch)
		dst = appendU64(dst, p.Owner)
		dst = appendU64(dst, p.Target)
		dst = append(dst, b2u(p.Moving))
		dst = appendU64(dst, p.Committed)
		dst = appendU64(dst, p.End)
		dst = appendU64(dst, p.Lag)
		dst = appendU64(dst, p.LagMillis)
	}
	return dst
}

// Decode reads the message from src.
func (m *GroupInfo) Decode(src []byte) error {
	c := cursor{b: src}
	*m = GroupInfo{Summary: c.groupSummary(), Targets: c.u64(), Moves: c.u64(), Granted: c.u64(), Forced: c.u64(), Failed: c.u64(), Expired: c.u64(), More: c.u8() != 0}
	for range Room(&m.Members, c.count(MaxGroupItems, 45)) {
		m.Members = append(m.Members, GroupMember{Member: c.u64(), Instance: c.str(), Client: c.str(), Phase: GroupPhase(c.u8()),
			Since: c.u64(), Deadline: c.u64(), SessionMillis: c.u32(), QuietMillis: c.u32(), Owned: c.u32(), Topics: c.u32()})
	}
	for range Room(&m.Partitions, c.count(MaxGroupItems, 59)) {
		m.Partitions = append(m.Partitions, GroupOwnership{Topic: c.str(), Partition: c.u32(), Epoch: c.u32(), Owner: c.u64(),
			Target: c.u64(), Moving: c.u8() != 0, Committed: c.u64(), End: c.u64(), Lag: c.u64(), LagMillis: c.u64()})
	}
	return c.done("GROUP_DESCRIBE reply")
}

// GroupDeleted is the response to GROUP_DELETE and OFFSET_DELETE: the number of partitions from which the group was deleted.
//
//	partitions u32
type GroupDeleted struct{ Partitions uint32 }

// AppendTo appends the message to dst.
func (m *GroupDeleted) AppendTo(dst []byte) []byte { return appendU32(dst, m.Partitions) }

// Decode reads the message from src.
func (m *GroupDeleted) Decode(src []byte) error {
	c := cursor{b: src}
	m.Partitions = c.u32()
	return c.done("GROUP_DELETE reply")
}
