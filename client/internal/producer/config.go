package producer

import (
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Config holds the options of a Producer.
type Config struct {
	OnLost  *func(topic string, partition uint32, err error) // a pointer keeps the struct comparable, as it was released
	KeyHash *func(key []byte) uint32                         // likewise; nil = the topic's

	Linger        time.Duration
	BatchBytes    int
	RunBytes      int // up to which runSizer lets runs grow
	BatchRecords  int
	MaxRecords    int
	MaxBytes      int
	MaxBytesLZ4   int // up to which bufferGrowth raises MaxBytes
	FailWhenFull  bool
	Level         protocol.Level
	Timeout       time.Duration
	MaxInFlight   int
	NoRetry       bool
	ShareTickets  bool
	FailOnBacklog bool
	WaitOnBacklog bool
	FullTopics    FullTopics // of a redrive: the exceptions to WaitOnBacklog; nil = none
	OpenFlags     uint8      // of protocol.Open
	RedriveTo     Addressee  // the subscription that the messages are meant for
	Oversized     bool       // batches are sent as LZ4, and only the broker checks the size of a message
	Converted     bool       // runs have the flag rpc.RunConverted
	Unnumbered    bool
	Name          string // "" = none

	Transactional      bool // it is the sender of a TransactionalProducer
	TransactionTimeout time.Duration
}

// DefaultConfig returns the configuration of a producer without options.
func DefaultConfig() Config {
	return Config{
		BatchBytes:   256 << 10,
		RunBytes:     protocol.MaxRun,
		BatchRecords: protocol.MaxRecords,
		MaxRecords:   1 << 20,
		MaxBytes:     8 << 20,
		MaxBytesLZ4:  32 << 20,
		Level:        protocol.LevelTopic,
		Timeout:      30 * time.Second,
		MaxInFlight:  16,
	}
}

// Numbered reports whether batches get sequence numbers, by which the broker recognizes a repeat.
func (c *Config) Numbered() bool { return !c.Unnumbered && !c.NoRetry }

// partitionOf returns the partition of a key, by the producer's own hash if it has one, and otherwise by the topic's.
func (c *Config) partitionOf(topic protocol.KeyHash, key []byte, partitions uint32) uint32 {
	if c.KeyHash == nil {
		return topic.Partition(key, partitions)
	}
	return (*c.KeyHash)(key) % max(partitions, 1)
}

// Addressee is the queue or group that a copy is meant for. The broker either gives it the copy or refuses
// that, whatever the redrive has found out. The zero value names no queue.
type Addressee struct {
	Mark protocol.RedriveMark
	Name string
}

// markFrame writes into a frame's prelude which queue a redriven copy is meant for, so that the broker can keep the
// copy from other queues, or refuse it if that queue is gone. It does nothing for ordinary messages.
func (a Addressee) markFrame(p *protocol.Prelude) {
	switch a.Mark {
	case protocol.MarkOnlyName:
		p.RedriveOnlyFor(a.Name)
	case protocol.MarkAllAndName:
		p.RedriveFor(a.Name)
	case protocol.MarkOnlyGroup:
		p.RedriveToGroup(a.Name)
	}
}

// runFlags returns the flags for the PRODUCE header that announce redriven copies, and say whether they are for one
// queue or for all. They go with the mark that markFrame puts on each frame.
func (a Addressee) runFlags() uint32 {
	switch a.Mark {
	case protocol.NotRedriven:
		return 0
	case protocol.MarkAllAndName:
		return protocol.RunRedriveAll
	}
	return protocol.RunRedrive
}

// FullTopics knows the topics for which a redrive has given up waiting at max_backlog.
type FullTopics interface{ Has(topic string) bool }

// gaveUpOn reports whether err is a refusal by max_backlog from one of FullTopics. Such a refusal is not retried.
func (c *Config) gaveUpOn(topic string, err error) bool {
	return c.FullTopics != nil && IsBacklogFull(err) && c.FullTopics.Has(topic)
}
