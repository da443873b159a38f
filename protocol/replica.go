package protocol

const (
	// FeatureFollower in HELLO's reply: the broker is a member of a cluster and accepts SubscribeFollower.
	FeatureFollower uint64 = 1 << 15

	// SettingReplicaAck selects which replicas must hold a message before it is acknowledged. Its value is a ReplicaAck.
	SettingReplicaAck SettingID = 23
)

// ReplicaAck is the value of SettingReplicaAck.
type ReplicaAck uint8

const (
	// ReplicaAckQuorum acknowledges a message when a majority of the replicas has synced it.
	ReplicaAckQuorum ReplicaAck = iota
	// ReplicaAckLeader acknowledges a message when it has reached the requested level on the leader alone. An
	// unplanned change of leader can lose it.
	ReplicaAckLeader
)

// String returns the name that the setting takes.
func (a ReplicaAck) String() string {
	return enumName(a, "replica_ack", []string{ReplicaAckQuorum: "quorum", ReplicaAckLeader: "leader"})
}
