package settingrules

// Reordering is the flags of TOPIC_ALTER. Adding partitions or changing key_hash is refused while a key's later messages
// could overtake its earlier ones, unless the request accepts that.
type Reordering uint16

// The flags. The lowest bit is used between nodes.
const (
	ReorderGroups Reordering = 2 << iota // consumer groups may have unread messages with keys
	ReorderQueues                        // queues that relate the jobs of a key may have unfinished or delayed ones

	ReorderNone Reordering = 0
	ReorderAll             = ReorderGroups | ReorderQueues
)

// UnreadByGroup is the protocol.Error.Setting of a refusal that ReorderGroups overrides.
const UnreadByGroup = "groups"
