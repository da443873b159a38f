package broker

import (
	"cmp"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/txn/txnidstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Live are the options that can change while the broker runs. They apply to topics created, compactions started and
// state added afterwards.
type Live struct {
	Topic       protocol.TopicSettings // as Options.Topic
	AutoCreate  func(name string) bool // as Options.AutoCreate
	Topics      int                    // as Options.Topics
	Partitions  int                    // as Options.Partitions
	CompactRate int64                  // as Options.CompactRate
	StateBytes  int64                  // as Options.StateBytes

	TransactionMaxTimeout  time.Duration // as Options.TransactionMaxTimeout
	TransactionIDRetention time.Duration // as Options.TransactionIDRetention
}

// complete fills in the defaults.
func (l *Live) complete() {
	if l.AutoCreate == nil {
		l.AutoCreate = func(string) bool { return true }
	}
	l.Topics = cmp.Or(l.Topics, 10_000)
	l.Partitions = cmp.Or(l.Partitions, 100_000)
	if l.CompactRate == 0 {
		l.CompactRate = 64 << 20
	}
	l.TransactionMaxTimeout = cmp.Or(l.TransactionMaxTimeout, txn.DefaultMaxTimeout)
	l.TransactionIDRetention = cmp.Or(l.TransactionIDRetention, txnidstate.Retention)
}

// Reconfigure replaces the live options. Lowering a limit below current use removes nothing.
func (b *Broker) Reconfigure(l Live) {
	l.complete()
	b.live.Store(&l)
	b.rt.Memory.SetLimit(b.memoryBudget(l.StateBytes))
}

// topicDefaults returns the settings of a new topic that names none: those of the configuration, and then the built-in
// key hash.
func (b *Broker) topicDefaults() protocol.TopicSettings {
	configured := b.live.Load().Topic
	row := settings.Of(protocol.SettingKeyHash)
	return slices.Concat(configured, protocol.TopicSettings{{ID: protocol.SettingKeyHash, Value: row.Initial()}})
}

// AutoCreates reports whether auto_create matches a topic.
func (b *Broker) AutoCreates(topic string) bool { return b.live.Load().AutoCreate(topic) }
