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

// LagUnknownMillis as GroupOwnership.LagMillis means that the message at the group's position cannot be read.
const LagUnknownMillis = ^uint64(0)

// GroupSummary is one group of a list.
//
//wire:message label=group
type GroupSummary struct {
	Name       string
	Phase      GroupPhase `wire:"means=group phase"`
	Members    uint32     // including disconnected ones that may return
	Topics     uint32     // that members subscribe to
	Partitions uint32     // of those topics
	Epoch      uint64     // target assignments computed since the coordinator started
}

// GroupListReply is one page of the groups that have members or committed offsets.
//
//wire:message label=GROUP_LIST reply
type GroupListReply struct {
	More  bool           // another page follows
	Items []GroupSummary `wire:"max=MaxGroupItems"`
}

// GroupDescribe requests a page of the members, then of the partitions, of the group in the key.
//
//wire:message label=GROUP_DESCRIBE
type GroupDescribe struct {
	Member    uint64 // members after this number; 2^64 − 1 = none, only partitions
	Topic     string // partitions starting at this topic and partition; empty = from the first
	Partition uint32
	Limit     uint32 // items; 0 = as many as fit
}

// GroupInfo is one page of a group: its members, followed by its partitions. The counts are since the coordinator
// started.
//
//wire:message label=GROUP_DESCRIBE reply
type GroupInfo struct {
	Summary    GroupSummary     `wire:"name=groupsummary"`
	Targets    uint64           // target assignments computed
	Moves      uint64           // partitions taken from a current member
	Granted    uint64           // partitions assigned
	Forced     uint64           // partitions taken without GROUP_RELEASED
	Failed     uint64           // OWNER records that could not be written
	Expired    uint64           // members removed without GROUP_LEAVE
	More       bool             // request again after the last member or the last partition
	Members    []GroupMember    `wire:"max=MaxGroupItems"`
	Partitions []GroupOwnership `wire:"max=MaxGroupItems"`
}

// GroupMember describes a member of a group.
type GroupMember struct {
	Member        uint64
	Instance      string
	Client        string
	Phase         GroupPhase `wire:"means=group phase"`
	Since         uint64     `wire:"means=time"` // joined, ns since 1970
	Deadline      uint64     `wire:"means=time"` // when the member is removed unless it sends something, ns since 1970
	SessionMillis uint32     // the member is removed after this much silence
	QuietMillis   uint32     // since its last request
	Owned         uint32     // partitions
	Topics        uint32     // subscribed
}

// GroupOwnership describes a partition of a group.
type GroupOwnership struct {
	Topic     string
	Partition uint32
	Epoch     uint32
	Owner     uint64 // the current owner; 0 = none
	Target    uint64 // the intended owner; 0 = none
	Moving    bool
	Committed uint64 `wire:"means=page"` // 2^64 − 1 (NoStop) = never
	End       uint64 // visible end
	// offsets from the committed or first retained one to the end, except aborted ones; 2^64 − 1 (LagUnreadable) = the
	// partition cannot be read
	Lag       uint64
	LagMillis uint64 `wire:"means=page"` // from the append of the committed position to that of the newest record; 2^64 − 1 (LagUnknownMillis) = unknown
}

// GroupDeleted is the response to GROUP_DELETE and OFFSET_DELETE: the number of partitions from which the group was
// deleted.
//
//wire:message label=GROUP_DELETE reply
type GroupDeleted struct {
	Partitions uint32 // from which the group was deleted; 0 = none
}
