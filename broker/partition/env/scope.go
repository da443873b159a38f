package env

import (
	"unicode/utf8"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Topic describes a partition's topic. Its methods take no lock, and may be called with the partition's locks held.
type Topic interface {
	clusterapi.LevelGate

	Name() string
	ID() uint64
	Settings() *catalog.Settings
	HasSubscriptions() bool
	PartitionCount() uint32
	MayHaveTransactions() bool                        // false if no producer's transaction can have written to it
	SubscriptionName(generation uint32) string        // empty if it was removed
	ShareMark(generation uint32) string               // the subscription's label settingrules.ShareGroup
	SubscriptionUsed(generation uint32)               // a consumer came or left
	DeadLetterMark(target string, from uint32) uint64 // a letters.Mark at or before the end of the target; 0 = none
}

// Scope identifies a partition. It is immutable.
type Scope struct {
	Node   *Node
	Topic  Topic
	Number uint32
	Memory *budget.Account // the partition's part of Node.Memory; closed when it is retired
}

// Allows reports whether the partition may use a feature that older releases do not understand. During an upgrade it
// may not until the topic's feature level has been raised, so that older nodes can still read what it writes.
func (s *Scope) Allows(feature meta.Level) bool { return s.Topic.Level() >= feature }

// CheckResultForm refuses a job's result that is not UTF-8, as long as an upgrade does not allow those.
func (s *Scope) CheckResultForm(result string) error {
	if result == "" || s.Allows(meta.LevelBinaryResults) || utf8.ValidString(result) {
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: "a job's result must be UTF-8 text until the upgrade is complete", Setting: "result"}
}

// Place returns the key under which the health report records the partition's failed maintenance.
func (s *Scope) Place() health.Place { return health.Place{Topic: s.Topic.Name(), Partition: s.Number} }

// Compacts reports whether the topic's cleanup policy includes compaction.
func (s *Scope) Compacts() bool { return s.Topic.Settings().Cleanup&protocol.CleanupCompact != 0 }

// AddressOf returns the value of flow.HeaderParent for the steps that the job at an offset returns.
func (s *Scope) AddressOf(job uint64) string {
	return protocol.Address{Topic: s.Topic.Name(), Partition: s.Number, Offset: job}.String()
}

// AsTarget names the partition as the target of a transaction.
func (s *Scope) AsTarget() txn.Target {
	return txn.Target{Topic: s.Topic.Name(), ID: s.Topic.ID(), Partition: s.Number}
}
