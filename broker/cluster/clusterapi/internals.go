package clusterapi

import (
	"context"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/health"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/schemawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/protocol/txncall"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

// Internals are the operations of a *broker.Broker that are not part of its public API. What its partitions share
// is in partition.Runtime instead.
type Internals interface {
	Upgrader

	// Describe returns the metadata of a standalone broker, without replicas, and the highest owner epoch of its
	// deleted topics. It fails if a topic or partition is damaged or not served.
	Describe() (topics []*meta.Topic, spent uint32, err error)
	// Transact runs a decoded transaction whose source is a partition of topic, on the node that leads the source.
	// After an error other than protocol.UnknownOutcome the request had no effect.
	Transact(ctx context.Context, topic string, m *txn.Request, encoded []byte) error
	// CallCoordinator has the coordinator of a transactional ID serve a request, and returns the payload of the response.
	// After an error other than protocol.UnknownOutcome the request had no effect.
	CallCoordinator(ctx context.Context, c *txncall.Call) ([]byte, error)
	// ListTransactions serves TXN_LIST for a user with all rights.
	ListTransactions(ctx context.Context, m *txncall.List) (*txncall.Listing, error)
	// HoldOffsets serves TXN_OFFSETS. After an error, the transaction may have any of the offsets.
	HoldOffsets(ctx context.Context, id string, m *txncall.Offsets) error
	// Define is Create for a topic with labels, on behalf of the binding.Attempt of ctx.
	Define(ctx context.Context, topic string, m *settingrules.TopicDefinition) error
	// Redefine is Alter that changes the topic's labels in the same step. It obeys the binding.Scope of ctx.
	Redefine(ctx context.Context, topic string, m *settingrules.TopicDefinition) error
	// TopicLabels returns a topic's labels, which must not be modified, and this node's default settings. The
	// empty name returns only those.
	TopicLabels(topic string) (*settingrules.TopicLabelReply, error)
	// CreateConfigTopic creates kafkawire.ConfigTopic, which Create refuses. The caller has checked the level.
	CreateConfigTopic() error
	// CreateSubscriptionAt creates a subscription from the complete spec of an earlier one, with a first offset for each
	// partition. An offset outside the log is moved to its nearer end. The subscription is not paused.
	CreateSubscriptionAt(ctx context.Context, topic string, spec protocol.SubscriptionSpec, starts []uint64) error
	// CheckRoom returns QUOTA if creating or altering a topic would now exceed the limit on topics or partitions, and
	// BAD_REQUEST if a partition on this node could not let its keys move.
	CheckRoom(topic string, settings protocol.TopicSettings) error
	// DependsOnKeys reports whether a topic, after the changes, needs all messages of a key in one partition.
	DependsOnKeys(topic string, changes protocol.TopicSettings) bool
	// DeleteTopic is Delete within the binding.Scope of ctx. With force it also discards the messages of transactions
	// that have not reached other topics.
	DeleteTopic(ctx context.Context, topic string, force bool) error
	// PutSchema adds a version to a topic's schema, unless the latest has that document and mode. It is durable on return.
	PutSchema(ctx context.Context, topic string, m *schemawire.Put) (schemawire.PutReply, error)
	// DeleteSchema removes all versions of a topic's schema, durably.
	DeleteSchema(ctx context.Context, topic string) error
	// Schema returns the versions that this node has applied, and how many records violated the latest one here.
	Schema(topic string) (h schemawire.History, violations uint64)
	// HasQueues reports whether this node knows of a queue of a topic. It does not block.
	HasQueues(topic string) bool
	// DeadLetterTopics returns the dead-letter topic of each queue of a topic that has one. It does not block.
	DeadLetterTopics(topic string) []string
	// AutoCreates reports whether auto_create matches a topic.
	AutoCreates(topic string) bool
	// TopicsOfGroup returns the names of the topics that know a group, in no order.
	TopicsOfGroup(group string) []string
	// GroupExpiry is how long a consumer group may be unused before it is deleted; 0 = forever.
	GroupExpiry() time.Duration
	// CheckTransactionTimeout refuses a timeout that this node's settings do not allow.
	CheckTransactionTimeout(timeout time.Duration) error
	// FindOrphans asks the coordinators about the overdue transactions of the partitions that this node leads.
	FindOrphans(ctx context.Context)
	// Clients returns the budget for what the clients of all listeners hold.
	Clients() *clientmem.Budget
	// MeasureCoordinator sets the function that tells each round of maintenance how many bytes the members of groups take.
	MeasureCoordinator(bytes func() int64)
	// BeforeRelay sets a function that is called before each attempt to relay records of transactions. A test can block in
	// it to delay them.
	BeforeRelay(f func(ctx context.Context, to txn.Target, d *txn.Delivery))
	// Warnings returns the risks that this node knows of. It never waits for the disk.
	Warnings() []health.Warning
	// OpenRosters reads the rosters of a standalone broker. Only one result may be in use.
	OpenRosters() RosterStore
	// LocalTopic returns what this node has applied of a topic, without waiting. It is zero for an unknown topic.
	LocalTopic(name string) LocalTopic
	// TopicNames returns the names of Broker.Topics. The list is shared and must not be changed.
	TopicNames() []string

	// ConfirmFilter makes a worker wait while a change of its queue's filter is known to be unconfirmed.
	ConfirmFilter(ctx context.Context, topic, queue string) error
	// FilterHeader returns the header that a queue's filter reads, without waiting. It is empty if there is no filter.
	FilterHeader(topic, queue string) string
	// AppliedTopic is Topic without waiting for the cluster or for a creation in progress. It is nil for an unknown topic.
	AppliedTopic(name string) Topic
	// WatchTopics is OnTopics with the name of the topic. Neither replaces the other's function.
	WatchTopics(f func(name string))
	// Growths counts how often an existing topic has got more partitions on this node.
	Growths() uint64
	// HasSubscription reports whether the topic with that id has a subscription of that generation. It takes no lock.
	HasSubscription(topic uint64, generation uint32) bool
	// Generations returns those of the subscriptions of the topic with that id, by name. It takes no lock.
	Generations(topic uint64) map[string]uint32
	// Generation returns that of one subscription, as of the last sync; 0 if there is none.
	Generation(topic uint64, name string) uint32
	// Space returns the size of the disk in bytes.
	Space() (free, total uint64, err error)
	// Disk observes the calls to the data directory.
	Disk() *diskwatch.Disk

	Restorer
}

// Budget is the server's share of limits.inflight_bytes for reading and appending.
type Budget interface {
	Limit() int64
	Charge(bytes int64) // negative = refund
	Wake()              // those who wait for a refund
}

// Topic is a *broker.Topic, which this package cannot name.
type Topic interface{ Name() string }

// LocalTopic is a topic in a node's own copy of the metadata.
type LocalTopic struct {
	ID         uint64
	Partitions uint32
	Grown      <-chan struct{} // closed when the topic has more than Partitions
}

// Handle is embedded in broker.Broker. It has no exported field or method, so it adds nothing to the public API.
type Handle struct{ internals Internals }

// NewHandle wraps a broker's internal operations for embedding in broker.Broker, from where Of gets them back. This
// lets other packages of the module use them without making them public API.
func NewHandle(i Internals) Handle { return Handle{i} }

func (h *Handle) unwrap() Internals { return h.internals }

// Of returns the Internals of a *broker.Broker.
func Of(broker interface{ unwrap() Internals }) Internals { return broker.unwrap() }
