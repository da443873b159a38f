package protocol

// Version is the only protocol version so far.
const Version = 1

// Feature bits of HELLO.
const (
	FeatureProducer uint64 = 1 << iota // idempotent producers
	FeatureDelay                       // deliverAt
	FeatureExpire                      // expireAt
	FeatureLanes                       // priority lanes
	FeatureQueues                      // leases and settles
	FeatureGroups                      // consumer groups
	FeatureAuth                        // in the reply: AUTH is required before any other request
	FeatureLeave                       // after a GOAWAY the client disconnects when it has finished its work, and the broker waits for it
	FeaturePool                        // POOL_SUBSCRIBE
)

// FeaturePressure is the feature bit of pauses, TOPIC_BACKLOG and RunRedrive. Only a client that sends it is told
// which subscriptions are paused.
const FeaturePressure uint64 = 1 << 12

// FeatureGrowth in HELLO asks the broker for a PING with an id other than 0 whenever any topic gets more partitions,
// so that the client need not poll for them. A broker that does so repeats the bit.
const FeatureGrowth uint64 = 1 << 20

// FeatureUnfit in HELLO asks whether the node can serve. The reply has it while the node is cut off from its cluster,
// or its disk hangs.
const FeatureUnfit uint64 = 1 << 38

// FeatureRest in HELLO multiplies the ping interval by RestFactor while the connection has no handle, no group
// membership and no unanswered request. A broker that agrees repeats the bit.
const FeatureRest uint64 = 1 << 21

// RestFactor is the factor of FeatureRest.
const RestFactor = 4

// FeatureTransactions is the feature bit of TRANSACT.
const FeatureTransactions uint64 = 1 << 10

// Hello is the first request of a connection.
//
//wire:message label=HELLO
type Hello struct {
	MinVersion    uint8  // lowest version that the client supports
	MaxVersion    uint8  // highest version
	MaxFrame      uint32 // largest DATA frame that the client accepts, in bytes; 0 = any
	Features      uint64 `wire:"means=features"` // features that the client supports
	Client        string // name of the program, for logs
	ClientVersion string // its version
}

// HelloReply gives the broker's identity and limits.
//
//wire:message label=HELLO reply
type HelloReply struct {
	Version       uint8  // the negotiated version
	Features      uint64 `wire:"means=features"` // features that the broker supports
	MaxFrame      uint32 // maximum bytes of a DATA frame
	MaxControl    uint32 // maximum bytes of any other frame
	MaxRun        uint32 // bytes up to which a new run may have several frames; a repeated one may have 4 MiB
	PingMillis    uint32 // the broker pings after receiving nothing for this long, and a client after sending nothing
	NodeID        uint64 // of the broker; stable for the lifetime of its data directory
	Clock         uint64 `wire:"means=time"` // broker's time, ns since 1970
	Cluster       string // empty on a standalone broker
	Server        string // name of the broker, for logs
	ServerVersion string // its version
}

// Bits of Open.Flags.
const (
	OpenNoCreate uint8 = 1 << iota // a missing topic is an error, regardless of auto_create
)

// Open requests a handle for one partition of the topic in the request's key. A missing topic is created if the
// broker's policy allows it.
//
//wire:message label=OPEN
type Open struct {
	Partition uint32
	Flags     uint8 `wire:"means=open flags"`
}

// OpenReply gives the handle and the partition's current state.
//
//wire:message label=OPEN reply
type OpenReply struct {
	Handle     uint32 // never 0; valid on this connection until CLOSE
	Partitions uint32 // of the topic
	Floor      Level  `wire:"means=level"` // the topic's minimum durability level
	MaxMessage uint32 // maximum bytes of key + headers + value
	Epoch      uint32 // of the partition: rises when a suffix was lost
	Start      uint64 // first retained offset
	End        uint64 // the offset after the last visible one
}

// Stat is one named counter or gauge of the broker.
type Stat struct {
	Name  string
	Value uint64
}

// Stats holds the broker's counters and gauges, such as its pid, CPU time and memory.
//
//wire:message label=STATS reply
type Stats struct {
	Items []Stat `wire:"max=MaxListItems"`
}

// Get returns the value with that name, or 0 if there is none.
func (m *Stats) Get(name string) uint64 {
	for i := range m.Items {
		if m.Items[i].Name == name {
			return m.Items[i].Value
		}
	}
	return 0
}
