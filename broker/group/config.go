package group

import "time"

// The limits of one group.
const (
	MaxMembers      = 1_000  // members, including disconnected ones that may return
	MaxMemberTopics = 64     // topics that one member subscribes to, unless it joins in parts
	MaxPartitions   = 10_000 // partitions of those topics
	MaxPush         = 60_000 // bytes of one Push: 16 per partition, and 6 plus the name per topic
	MaxHeld         = 4_096  // partitions that one JOIN, HEARTBEAT or RELEASED names
	MaxInstance     = 200    // bytes of the name of an instance

	maxPrevious = 64 // members that had an instance before and are remembered
)

// Config holds the timeouts, in ns.
type Config struct {
	Session int64 // silence after which a member is removed
	Grace   int64 // time for a member to rejoin after its connection ends
	Static  int64 // both of these for a member with an instance name
	Handoff int64 // from a revoke until the partition is reassigned without RELEASED
	Patient int64 // the same for a member that joined as patient
	Gather  int64 // changes within this time of each other share one new target; 0 = each has its own
	Retry   int64 // from the failure of an OWNER record, until the next try
	Stall   int64 // a Tick this late means that the coordinator was stalled, not its members
}

// DefaultConfig is the default configuration of a group.
func DefaultConfig() Config {
	const ms = int64(time.Millisecond)
	return Config{Session: 6000 * ms, Grace: 500 * ms, Static: 10_000 * ms, Handoff: 700 * ms, Patient: 300_000 * ms,
		Gather: 50 * ms, Retry: 200 * ms, Stall: 1000 * ms}
}
