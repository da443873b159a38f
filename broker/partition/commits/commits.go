package commits

import (
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/wait"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/offset"
)

// MaxGroups bounds the groups of one partition.
const MaxGroups = 10_000

// keptAnswers is the capacity that a batch keeps for reuse.
const keptAnswers = 1024

// Committer receives the result of a commit.
type Committer interface {
	// Committed is called once for each item, with no lock held, possibly before Start returns or from the disk's
	// syncer. It must not block. A nil error means durable.
	Committed(item int, err error)
}

// CommitMode says what a commit below the group's position does.
type CommitMode uint8

const (
	AnyOffset CommitMode = iota // it moves the group back
	Monotonic                   // the group stays at its position, which is committed again
)

// CommitLog is the log that Commits appends to.
type CommitLog interface {
	// Append appends control records and starts a flush. It is called with the lock of the Commits held and must not
	// keep the bytes.
	Append(records []byte) (index uint64, err error)
	// DurableIndex is the index up to which the log is durable; an error says why it will not advance.
	DurableIndex() (uint64, error)
	// AwaitDurable parks w until the log is durable up to index, unless it already is or never will be.
	AwaitDurable(w *wait.Waiter, index uint64) (parked bool, err error)
	// At adds the topic and partition to an error.
	At(err error) error
}

// Commits stores the committed offsets of a partition's groups. Consumers commit often, and each commit must be
// durable, so only one OFFSET record is in flight at a time. The commits that arrive meanwhile are gathered, and share
// the next record.
//
// Ownership: safe for concurrent use after Init. Bounds: MaxGroups groups; callers bound the commits in flight.
type Commits struct {
	// immutable
	log     CommitLog
	table   *offset.Partition
	commits *atomic.Uint64 // counts durable commits
	records *atomic.Uint64 // counts OFFSET records
	node    *Node          // nil outside a Groups
	opened  int64          // steady time

	memory *budget.Account // immutable; nil outside a Groups

	logStart func() uint64 // immutable; nil outside a Groups
	passed   passedCounts

	mu sync.Mutex // held across appends of OFFSET and OWNER records, so that log and table agree in order

	// guarded by mu
	index    uint64 // of the newest OFFSET or OWNER record in the table
	next     commitBatch
	sent     commitBatch
	spare    commitBatch // for reuse
	inFlight bool        // sent is in flight, and drive is running or parked
	target   uint64      // index that must be durable for sent
	failed   error       // why sent was not appended
	list     []protocol.GroupOffset
	out      []byte
	body     []byte
	claims   map[string][]*Claim // by group
	spent    uint32              // the highest owner epoch of deleted groups; new owners start above it
	dropped  bool                // the table's keys may now belong to a later term

	minimums map[string]protocol.GroupOffset // guarded by mu: the last transaction of each group

	resumed map[string]protocol.ResumeRecord // guarded by mu: the last record of each group that has one

	metadata  metadataTable  // guarded by mu
	pending   pendingOffsets // guarded by mu
	nameBytes int            // guarded by mu: of the groups in table

	used  map[*offset.Entry]int64 // guarded by mu: steady time of each group's last use
	holds map[string]int          // guarded by mu: by group, the readers that have no claim

	committers map[*offset.Entry]committer // guarded by mu: the sender of each group's latest pending offset
	claimants  map[*offset.Entry]bool      // guarded by mu: the groups whose last reader has made a Claim

	waiter wait.Waiter // parked by drive

	restoring bool // between BeginRestore and EndRestore
}

// Init prepares a zero Commits. It adds durable commits and their OFFSET records to the two counters.
func (c *Commits) Init(log CommitLog, table *offset.Partition, commits, records *atomic.Uint64) {
	c.log, c.table, c.commits, c.records = log, table, commits, records
	c.waiter.Wake = c.drive
}

// State returns a group's position and owner. group must satisfy protocol.ValidGroup. It does not allocate.
func (c *Commits) State(group string) offset.State { return c.table.Get(group) }

// Drop removes the partition's groups from the node's table of offsets, when the partition is deleted or this node
// stops leading it. Later commits fail. The highest owner epoch is remembered, so that no epoch is given out twice.
func (c *Commits) Drop() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.table.Entries() {
		c.spent = max(c.spent, ownerEpoch(e))
	}
	c.table.Drop()
	c.dropped = true
}

// commitBatch is the commits that share one append. A group that commits several times has one position, and an answer
// for each commit.
type commitBatch struct {
	positions []commitPosition
	indexOf   map[*offset.Entry]int // in positions
	answers   []answer
}

// commitPosition is the last offset that one group committed in a batch.
type commitPosition struct {
	entry  *offset.Entry
	offset uint64
	epoch  uint32
	fenced uint32 // the newer owner epoch that fenced it, or 0
	gone   bool   // the group was deleted before the batch was sent

	metadata string

	mode         CommitMode // AnyOffset if one of its commits has that mode
	keepsPending bool       // set by send: it is monotonic, and a transaction holds a higher offset
}

// needsWrite reports whether the position is to be written.
func (p *commitPosition) needsWrite() bool { return p.fenced == 0 && !p.gone }

type answer struct {
	to       Committer
	item     int
	position int
}

// add adds a commit to the batch that will be appended next. A later commit of the same group overwrites the earlier
// offset, since only the last one matters, but each gets its own answer: to.Committed is called with item.
func (b *commitBatch) add(e *offset.Entry, g *protocol.GroupOffset, metadata string, mode CommitMode, to Committer, item int) {
	if b.indexOf == nil {
		b.indexOf = make(map[*offset.Entry]int)
	}
	at, known := b.indexOf[e]
	if !known {
		at = len(b.positions)
		b.indexOf[e] = at
		b.positions = append(b.positions, commitPosition{entry: e, mode: mode})
	} else if mode == AnyOffset {
		// The merged commit may now move the group backward, like the one that it includes.
		b.positions[at].mode = mode
	}
	b.positions[at].offset, b.positions[at].epoch, b.positions[at].metadata = g.Offset, g.Epoch, metadata
	b.answers = append(b.answers, answer{to, item, at})
}

// reset empties the batch, and keeps its memory if that is small.
func (b *commitBatch) reset() {
	if cap(b.answers) > keptAnswers || cap(b.positions) > keptAnswers {
		*b = commitBatch{}
		return
	}
	clear(b.positions)
	clear(b.answers)
	clear(b.indexOf)
	b.positions, b.answers = b.positions[:0], b.answers[:0]
}

// start validates a commit and adds it to the next batch. If no batch is in flight, it sends that batch at once.
// Otherwise drive sends it when the one in flight has ended. The result goes to to, with no lock held.
//
// Durability: durable when Committed is called with nil. Bounds: no allocation for a known group. Errors, passed to
// Committed: protocol.Fenced unless the epoch is the newest (0 without an owner), protocol.Quota, those of the log.
func (c *Commits) start(g protocol.GroupOffset, metadata string, mode CommitMode, to Committer, item int) {
	c.mu.Lock()
	e, err := c.enter(g.Group, g.Epoch)
	if err == nil && mode == Monotonic {
		g.Offset = max(g.Offset, c.position(e))
	}
	if err == nil {
		err = c.checkMinimum(&g)
	}
	if err == nil && metadata != "" {
		err = c.admitMetadata(g.Group, metadata)
	}
	mustDrive := false
	if err == nil {
		c.next.add(e, &g, metadata, mode, to, item)
		if mustDrive = !c.inFlight; mustDrive {
			c.send()
		}
	}
	c.mu.Unlock()
	if err != nil {
		to.Committed(item, c.refused(g.Group, err))
	} else if mustDrive {
		c.drive()
	}
}

// position returns a group's latest offset, even if that is not appended yet, or 0 if it has none. mu is held.
func (c *Commits) position(e *offset.Entry) uint64 {
	if i, gathered := c.next.indexOf[e]; gathered {
		return c.next.positions[i].offset
	}
	if at := e.State().Committed; at != offset.None {
		return at
	}
	return 0
}

// enter checks that a request comes from the group's newest owner, and returns the group's entry, which it creates if
// needed. mu is held.
func (c *Commits) enter(group string, epoch uint32) (*offset.Entry, error) {
	if c.dropped {
		return nil, storage.ErrClosed
	}
	e := c.table.Find(group)
	if newest := ownerEpoch(e); newest != epoch {
		return nil, fenced(group, epoch, newest)
	}
	if e == nil {
		return c.admit(group)
	}
	c.touch(e)
	return e, nil
}

// ownerEpoch returns the epoch of a group's newest owner, which rises whenever the partition passes to another member.
// It is 0 if the group is unknown (e is nil) or never had an owner.
func ownerEpoch(e *offset.Entry) uint32 {
	if e == nil {
		return 0
	}
	return e.State().Owner.Epoch
}

// fenced is the error for an owner epoch that is not the newest.
func fenced(group string, epoch, newest uint32) error {
	return &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("group %q: epoch %d, the newest is %d", group, epoch, newest), Epoch: newest,
		Hint: "another member owns the partition; follow the latest assignment"}
}

// send appends the gathered batch, and applies it to the table. The positions share as few OFFSET records as they fit
// in, except those that need a keyed record of their own. mu is held, nothing is in flight, and the caller then calls
// drive.
func (c *Commits) send() {
	c.sent, c.next = c.next, c.sent
	c.inFlight, c.target, c.failed = true, 0, nil
	c.list, c.out = c.list[:0], c.out[:0]
	for i := range c.sent.positions {
		at := &c.sent.positions[i]
		if !at.needsWrite() {
			continue
		}
		r := at.record()
		// A commit normally replaces the offsets that open transactions hold for its group. A monotonic commit below
		// those must not, and the record's key tells a replay so.
		if at.keepsPending = at.mode == Monotonic && c.pending.above(r.GroupOffset); at.keepsPending {
			c.appendKeyed(r, monotonicKey)
		} else {
			c.list = append(c.list, r.GroupOffset)
		}
	}
	if len(c.list) == 0 && len(c.out) == 0 {
		return
	}
	c.appendMetadata()
	for rest := c.list; len(rest) > 0; {
		n, size := 0, 4 // a record has a count of 4 bytes, and 14 bytes and the name for each group
		for n < len(rest) && size+14+len(rest[n].Group) <= protocol.MaxControlBody {
			size += 14 + len(rest[n].Group)
			n++
		}
		c.body = protocol.AppendGroupOffsets(c.body[:0], rest[:n])
		c.out = protocol.AppendControl(c.out, protocol.ControlOffset, nil, c.body)
		c.records.Add(1)
		rest = rest[n:]
	}
	// Append the records, and only then apply the positions to the table.
	if c.target, c.failed = c.append(); c.failed != nil {
		return
	}
	for i := range c.sent.positions {
		if at := &c.sent.positions[i]; at.needsWrite() {
			c.move(at.entry, at.offset, at.epoch)
			c.metadata.set(at.record())
			if !at.keepsPending {
				c.pending.supersede(at.entry.Group())
			}
		}
	}
	c.measure()
}

// append appends the records that the caller has encoded into c.out, and remembers their index as the latest change of
// the groups. An unusually large buffer is not kept for reuse. The caller holds mu.
func (c *Commits) append() (uint64, error) {
	index, err := c.log.Append(c.out)
	if cap(c.out) > 2*protocol.MaxControlFrame {
		c.out = nil
	}
	if err != nil {
		return 0, err
	}
	c.index = index
	return index, nil
}

// drive waits until the batch in flight is durable or has failed, answers its commits, and sends the next batch. It
// never blocks: while the batch is not durable it parks the waiter and returns, and the log calls it again.
func (c *Commits) drive() {
	for again := true; again; {
		c.mu.Lock()
		target, err := c.target, c.failed
		c.mu.Unlock()
		// Unless the append has failed, find out whether the batch is durable. If it is not yet, park the waiter.
		if err == nil {
			var durable uint64
			if durable, err = c.log.DurableIndex(); durable >= target {
				err = nil
			} else if err == nil {
				parked, parkErr := c.log.AwaitDurable(&c.waiter, target)
				if parked {
					return
				}
				if err = parkErr; err == nil {
					continue // it became durable before the waiter was parked
				}
				err = errors.Join(protocol.UnknownOutcome, err) // it cannot wait, but the batch is appended
			}
		}
		// The batch has its result. Send the next batch before answering the commits of this one.
		c.mu.Lock()
		done := c.sent
		c.sent, c.spare, c.inFlight = c.spare, commitBatch{}, false
		if len(c.next.answers) > 0 {
			c.send()
		}
		again = c.inFlight
		c.mu.Unlock()
		c.answer(&done, err)
		done.reset()
		c.mu.Lock()
		c.spare = done // keep its memory for a later batch
		c.mu.Unlock()
	}
}

// answer tells each committer of a batch its result. err is that of the batch, but a commit whose group was deleted or
// got a new owner before the batch was sent is fenced.
func (c *Commits) answer(b *commitBatch, err error) {
	for _, a := range b.answers {
		at := &b.positions[a.position]
		switch {
		case at.gone:
			a.to.Committed(a.item, c.log.At(&protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("group %q was deleted", at.entry.Group())}))
		case at.fenced != 0:
			a.to.Committed(a.item, c.log.At(fenced(at.entry.Group(), at.epoch, at.fenced)))
		case err != nil:
			a.to.Committed(a.item, err)
		default:
			c.commits.Add(1)
			a.to.Committed(a.item, nil)
		}
	}
}

// Newer reports whether a group has committed or changed its owner after the log index. With the index of the last
// checkpoint, it tells whether the groups need another.
func (c *Commits) Newer(index uint64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index > index
}

// BeginRestore starts rebuilding the table from a checkpoint at index and the records after it. Outside BeginRestore
// and EndRestore the Restore methods do nothing, because the table is never ahead of or behind the log.
func (c *Commits) BeginRestore(index uint64) { c.index, c.restoring = index, true }

// EndRestore ends the rebuild.
func (c *Commits) EndRestore() {
	c.restoring = false
	c.measure()
}

// At notes the log index of a record that is about to be replayed, as the latest change of the groups. It returns c, so
// that the call that replays the record can be chained to it.
func (c *Commits) At(index uint64) *Commits {
	if c.restoring {
		c.index = index
	}
	return c
}

// RestoreOffset sets a group's position from a checkpoint or a replayed OFFSET record. offset.None means that the group
// was deleted, and its owner epoch is then remembered so that it is not given out again. It does nothing outside a
// restore, because a rebuild of the queues replays records that the table already includes.
func (c *Commits) RestoreOffset(g protocol.GroupOffset) {
	if !c.restoring {
		return
	}
	c.dropMinimum(g.Group, g.Offset)
	c.metadata.moved(g.Group, g.Offset)
	if g.Offset == offset.None {
		c.remove(g.Group)
		c.spent = max(c.spent, g.Epoch)
		return
	}
	if e := c.obtain(g.Group); e != nil {
		e.Commit(g.Offset, g.Epoch)
	}
}

// Snapshot returns the groups' offsets and owners for a checkpoint. It may include commits after the checkpoint's
// index, but replaying those again is harmless.
//
// Two more facts are stored in the same lists. An owner without a group name
// carries the highest epoch of deleted groups. A group with a minimum (see minimums.go) is listed twice, the minimum
// first.
func (c *Commits) Snapshot() (offsets []protocol.GroupOffset, owners []protocol.OwnerRecord) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.spent != 0 {
		owners = append(owners, protocol.OwnerRecord{Epoch: c.spent})
	}
	for _, e := range c.table.Entries() {
		s := e.State()
		if s.Committed != offset.None {
			if minimum, ok := c.minimums[e.Group()]; ok && minimum.Epoch == s.Owner.Epoch {
				offsets = append(offsets, minimum)
			}
			offsets = append(offsets, protocol.GroupOffset{Group: e.Group(), Offset: s.Committed, Epoch: s.Epoch})
		}
		if s.Owner.Epoch != 0 {
			owners = append(owners, protocol.OwnerRecord{Group: e.Group(), Member: s.Owner.Member, Epoch: s.Owner.Epoch, Instance: s.Owner.Instance})
		}
	}
	return offsets, owners
}

// Any reports whether a group ever committed in or owned the partition.
func (c *Commits) Any() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.index > 0
}

// Entries lists the groups that committed in or own the partition.
func (c *Commits) Entries() []*offset.Entry { return c.table.Entries() }

// Newest returns a group's committed offset (offset.None without one) and owner epoch.
func (c *Commits) Newest(group string) (committed uint64, epoch uint32) {
	s := c.State(group)
	return s.Committed, s.Owner.Epoch
}
