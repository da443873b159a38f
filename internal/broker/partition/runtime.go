package partition

import (
	"context"
	"log/slog"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/broker/wall"
	"github.com/millrace-mq/millrace/internal/base/suspend"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/flowwalk"
	"github.com/millrace-mq/millrace/internal/broker/health"
	"github.com/millrace-mq/millrace/internal/broker/refusals"
	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/internal/message/jobwire"
	"github.com/millrace-mq/millrace/storage/offset"
)

// Config is what the partitions of a broker are given. Only Meters may be nil.
type Config struct {
	Now    func() int64 // ns since 1970
	Clock  *wall.Clock  // detects steps of Now
	Time   seam.Clock   // the source of Now, and how far it can be trusted
	Log    *slog.Logger
	Meters *metrics.Meters

	CheckpointBytes int64 // scales all intervals between checkpoints; 0 = minCheckpointBytes
	ScanSteps       int   // keys that a queue reads while it holds state.mu; 0 = queue.MaxAside
	BatchBytes      int64 // replaces maxBatchMemory unless it is 0
	BacklogBytes    int64 // lowers the memory for the keys of a queue, and for the priorities of a partition; 0 = by Memory
	ClosedProducers int   // how many closed producers are forgotten together; 0 = closedProducers

	CompactRate func() int64                      // bytes per second; negative = no limit
	IDRetention func() time.Duration              // of idle transactional IDs
	OnFail      func(error)                       // the disk failed under a log; called with the log's locks held
	Held        func() (partitions, bytes uint64) // what retention cannot remove, for the log line of a full disk
	DiskFull    func() bool                       // storage.Store.Full
	Reserve     Reserve                           // used only while a disk is full
	RaiseFormat func() error                      // storage.Store.RaiseFormat; may be called with a partition's locks held
}

// Runtime is the state that all partitions of a broker share: counters, the offset table, and the work lists of
// the background loops. It starts no goroutine; the broker runs RunScheduler, RunBackfills, RunDeadLetters, RunCron,
// RunRelays and RunCompactor.
//
// Ownership: safe for concurrent use.
type Runtime struct {
	Config
	Counts  Counts
	Offsets *offset.Table

	Maintenance *health.Maintenance
	Refusals    *refusals.Table
	Memory      *budget.Budget // without a limit until the broker sets one

	scheduler   *scheduler
	suspension  suspend.Detector       // of the process; RunScheduler runs it
	backfills   *wait.Pool[*Partition] // partitions that may have a queue to backfill
	deadLetters deadLetters
	cron        cronPublisher
	compactor   *compactor
	urgent      *wait.Pool[*Partition]
	preparing   chan struct{} // a semaphore of MaxPreparations
	relays      relays
	groupLimits groupLimits
	expired     lostWork
	discarded   lostWork
	validation  atomic.Pointer[validationMemory] // nil = not counted
	rosters     atomic.Pointer[seam.RosterStore] // nil = there are no classic groups
	queuePeers  atomic.Pointer[seam.QueuePeers]  // nil = each partition decides alone

	noSpace        atomic.Bool  // an append was refused for lack of space, and none has succeeded since
	refusedAt      atomic.Int64 // steady time at which the file system last reported a lack of space
	diskErrorUntil atomic.Int64 // steady time until which another disk error is reported
	restUntil      atomic.Int64 // steady time; see checkpointRest
	diskErrorQuiet atomic.Int64 // steady time until which no further disk error is logged

	transactionHoldUntil atomic.Int64 // steady time until which transactions count as holding back retention
}

// NewRuntime returns a Runtime without partitions.
func NewRuntime(c Config) *Runtime {
	if c.DiskFull == nil {
		c.DiskFull = func() bool { return false }
	}
	memory := budget.New(budget.Unlimited)
	memory.Clock = c.Clock.Steady
	return &Runtime{Config: c, Offsets: offset.NewTable(), compactor: newCompactor(), urgent: wait.NewPool[*Partition](),
		Memory:      memory,
		Refusals:    refusals.NewTable(func() int64 { return c.Clock.Steady() }),
		Maintenance: health.NewMaintenance(func() int64 { return c.Clock.Steady() }),
		preparing:   make(chan struct{}, MaxPreparations),
		relays:      relays{starting: wait.NewPool[lane]()},
		scheduler:   &scheduler{changed: make(chan struct{}, 1)},
		backfills:   wait.NewPool[*Partition](),
		cron:        cronPublisher{pending: wait.NewPool[*Partition]()},
		deadLetters: deadLetters{pending: wait.NewPool[*Partition](), turn: newLongLock()}}
}

// UseQueuePeers lets each queue consult its other partitions.
func UseQueuePeers(rt *Runtime, peers seam.QueuePeers) { rt.queuePeers.Store(&peers) }

// DiskTrouble reports whether appends were recently refused for lack of space, or failed with another disk error.
func (rt *Runtime) DiskTrouble() (full, failing bool) {
	now, refused := rt.Clock.Steady(), rt.refusedAt.Load()
	return refused != 0 && rt.noSpace.Load() && now-refused < int64(refusalMemory), now < rt.diskErrorUntil.Load()
}

// Topic is what a partition needs from its topic.
type Topic interface {
	// These methods may be called with the partition's locks held, and take no lock.
	Name() string
	ID() uint64
	Settings() *catalog.Settings
	Schema() *Schema // nil = none
	HasSubscriptions() bool
	PartitionCount() uint32
	MayHaveTransactions() bool                        // false if no producer's transaction can have written to it
	SubscriptionName(generation uint32) string        // empty if it was removed
	ShareMark(generation uint32) string               // the subscription's label labels.ShareGroup
	SubscriptionUsed(generation uint32)               // a consumer came or left
	DeadLetterMark(target string, from uint32) uint64 // a LetterMark at or before the end of the target; 0 = none

	// DeadLetterTopic returns the topic with that name, ready for this topic's dead letters. It creates it if needed.
	DeadLetterTopic(ctx context.Context, name string) (DeadLetterTopic, error)
	// LetterFate calls FindLetterFate where the topic with that name, if there is one, may have the letter.
	LetterFate(ctx context.Context, name string, d Death) (LetterFate, error)
	// FlowHops calls FindHops on the partition of some jobs, which may belong to another topic.
	FlowHops(ctx context.Context, jobs []jobwire.Link) ([]flowwalk.Hop, error)
	// AppendOccurrences calls Partition.AppendOccurrences on partition n of this topic.
	AppendOccurrences(ctx context.Context, n uint32, frames []byte) error
	// CompleteSubscriptions gives p the subscriptions that it missed while it was read-only.
	CompleteSubscriptions(p *Partition) error
}

// longLock is a mutex that may be held while waiting for a commit. It is a channel because a goroutine blocked on
// a sync.Mutex stops the virtual time of tests, which the commit may need.
type longLock chan struct{}

func newLongLock() longLock { return make(longLock, 1) }
func (l longLock) Lock()    { l <- struct{}{} }
func (l longLock) Unlock()  { <-l }
