package protocol

// NoStop as a stop offset: the subscription has no end.
const NoStop = ^uint64(0)

// Bits of Subscribe.Flags.
const (
	SubscribeOneShot  uint16 = 1 << iota // one DELIVER run within the request's timeout, then the subscription ends
	SubscribeHistory                     // include the archive: what retention and compaction removed, each range in its most complete version; positions refer to archive and log
	SubscribeFollower                    // a node of a cluster that follows the partition serves it from its own replica; needs FeatureFollower
)

// SubscribeSlices, a bit of Subscribe.Flags, lets the broker send a frame that exceeds the credit in parts.
const SubscribeSlices uint16 = 32

// OffsetsHistory is the OFFSETS request flag that resolves positions against the archive and the log. Start in the
// reply is then the start of the archive.
const OffsetsHistory uint16 = 1

// OffsetsUnconfirmed is the OFFSETS request flag with which leaders answer without asking a quorum, so that a leader which
// has just been replaced may report an old end.
const OffsetsUnconfirmed uint16 = 2

// Subscribe starts delivery of one partition to the client: DELIVER runs of complete frames, while there is credit. The
// first frame may begin before the resolved start, and the client drops those records. Any positive credit is enough
// for one frame.
//
//wire:message label=SUBSCRIBE
type Subscribe struct {
	Subscription uint32 // chosen by the client, unique on the connection
	Flags        uint16 `wire:"means=subscribe flags"`
	From         Position
	HasTo        bool     // whether the field to is set
	To           Position // resolved once, at the start; delivery stops before it
	Credit       uint64   // bytes that the broker may send before the first CREDIT
}

// SubscribeReply gives the resolved positions.
//
//wire:message label=SUBSCRIBE reply
type SubscribeReply struct {
	Start uint64 // first requested offset; the first frame may begin before it
	Stop  uint64 `wire:"means=stop"` // delivery stops before this offset; 2^64 − 1 (NoStop) = never
	End   uint64 // current high watermark
	Epoch uint32
}

// Unsubscribe ends a subscription. No DELIVER for it follows the response.
//
//wire:message label=UNSUBSCRIBE
type Unsubscribe struct{ Subscription uint32 }

// Offsets resolves positions in partitions of the topic in the key, one item per partition.
//
//wire:message label=OFFSETS
type Offsets struct {
	Items []OffsetsItem `wire:"max=MaxPartitions"`
}

// OffsetsItem is one position to resolve.
type OffsetsItem struct {
	Partition uint32
	Position  Position
}

// OffsetsReply has the results in the order of the request.
//
//wire:message label=OFFSETS reply
type OffsetsReply struct {
	Items []PartitionOffsets `wire:"max=MaxPartitions"`
}

// PartitionOffsets gives the start and end of one partition, and a resolved position in it.
type PartitionOffsets struct {
	Partition uint32
	Status    Code   `wire:"means=code"` // of this partition; the offsets are 0 when it is not OK
	Offset    uint64 // the resolved position
	Start     uint64 // first retained offset
	End       uint64 // visible end
	Durable   uint64 // durable end
	Epoch     uint32
}
