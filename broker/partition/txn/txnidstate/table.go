package txnidstate

import (
	"container/heap"
	"container/list"
	"math"
	"time"

	"github.com/millrace-mq/millrace/protocol/txn"
)

const (
	// MaxIDs bounds the transactional IDs of one coordinator.
	MaxIDs = 1 << 15
	// MaxPartitions bounds the partitions of one transaction.
	MaxPartitions = 4096
	// MaxOpenPartitions bounds the partitions of all open transactions of one coordinator.
	MaxOpenPartitions = 1 << 17

	// Retention is how long an ID without an open transaction is kept by default. Flink commits again after a recovery.
	Retention = 7 * 24 * time.Hour
	// MinRetention is how long it is kept if a new ID needs its place.
	MinRetention = time.Hour

	// IDMemory is the size of an ID without its names, and PartitionMemory that of a partition of an open transaction.
	IDMemory        = 400
	PartitionMemory = 192
)

// Table is the state of a coordinator. The zero value is empty. It must not be copied after use.
type Table struct {
	byID       map[string]*holder
	sorted     sortedIDs
	usages     map[string]*usage // by user
	open       deadlines
	idle       list.List // of *holder: the IDs without an open transaction, least recently changed first
	partitions int       // of all open transactions
	nameBytes  int
}

// holder is a transactional ID in the table. It is either in Table.open or in Table.idle.
type holder struct {
	Entry
	targets []txn.Target // of the open transaction, in the order in which they were added
	has     map[txn.Target]bool
	inDoubt bool // during a replay: the record that ended the open transaction may be lost

	heapIndex int
	idleAt    *list.Element // nil while a transaction is open
	usage     *usage
	usageAt   *list.Element // as idleAt, in usage.idle
}

func (h *holder) idleFor(age time.Duration, now int64) bool { return now-h.Changed >= int64(age) }

// Len is the number of IDs.
func (t *Table) Len() int { return len(t.byID) }

// Open is the number of open transactions.
func (t *Table) Open() int { return len(t.open) }

// Memory is the approximate size of the table in bytes.
func (t *Table) Memory() int64 {
	return int64(len(t.byID)*IDMemory + t.nameBytes + t.partitions*PartitionMemory)
}

// Find returns the state of an ID.
func (t *Table) Find(id string) (e Entry, known bool) {
	if h := t.byID[id]; h != nil {
		return h.Entry, true
	}
	return Entry{}, false
}

// Apply updates the table with a TXN record, whose input e is the ID's new state. If e is open, the record's outputs
// are BEGIN records, whose partitions join the transaction. An open transaction whose earlier records may be lost stays
// fenced, since it may have partitions that are unknown. Beyond MaxIDs, an idle ID is evicted.
func (t *Table) Apply(e *Entry, r *txn.Record) {
	before := t.byID[e.ID]
	followsLoss := before == nil || before.Cause == Interrupted
	if before != nil && before.inDoubt && before.Serial != e.Serial {
		// The earlier transaction may be committed, so an abort of this one must not reach its partitions.
		t.dropTargets(before)
	}
	h := t.put(e)
	if e.State == txn.Open {
		// Records may have been lost, so the transaction may have partitions that are unknown here.
		if followsLoss {
			h.interrupt()
		}
		for i := range r.Outputs {
			t.addTarget(h, r.Outputs[i].Target)
		}
	}
	// Evictions are not logged, so a replay makes its own.
	if len(t.byID) > MaxIDs && t.idle.Len() > 0 {
		if evicted := t.Evict(e.User, e.ID, e.Changed); !evicted {
			t.remove(t.oldestIdle())
		}
	}
}

// put sets the state of an ID, and moves it to its place among the open or the idle ones.
func (t *Table) put(e *Entry) *holder {
	h := t.byID[e.ID]
	if h == nil {
		if t.byID == nil {
			t.byID = make(map[string]*holder)
		}
		h = &holder{Entry: *e}
		t.byID[e.ID] = h
		t.sorted.insert(h)
		t.join(h)
	} else {
		t.unlink(h)
	}
	h.Entry, h.inDoubt = *e, false
	if h.usage.user != h.User { // another user has taken the ID, and it now counts toward that user's share
		t.leave(h)
		t.join(h)
	}
	t.nameBytes += len(h.ID) + len(h.User)
	if e.State == txn.Open {
		heap.Push(&t.open, h)
		return h
	}
	t.dropTargets(h)
	h.idleAt = t.idle.PushBack(h)
	h.usageAt = h.usage.idle.PushBack(h)
	return h
}

// unlink takes an ID out of the heap of open transactions or the lists of idle IDs, whichever has it.
func (t *Table) unlink(h *holder) {
	t.nameBytes -= len(h.ID) + len(h.User)
	if h.idleAt == nil {
		heap.Remove(&t.open, h.heapIndex)
		return
	}
	t.idle.Remove(h.idleAt)
	h.usage.idle.Remove(h.usageAt)
	h.idleAt, h.usageAt = nil, nil
}

// addTarget adds a partition to an ID's open transaction, and counts it toward the limits of the table and the user.
func (t *Table) addTarget(h *holder, to txn.Target) {
	if h.has[to] {
		return
	}
	if h.has == nil {
		h.has = make(map[txn.Target]bool)
	}
	h.targets = append(h.targets, to)
	h.has[to] = true
	t.partitions++
	h.usage.partitions++
}

func (t *Table) dropTargets(h *holder) {
	t.partitions -= len(h.targets)
	h.usage.partitions -= len(h.targets)
	h.targets, h.has = nil, nil
}

// remove forgets an idle ID.
func (t *Table) remove(h *holder) {
	t.unlink(h)
	t.leave(h)
	t.sorted.remove(h)
	delete(t.byID, h.ID)
}

func (t *Table) oldestIdle() *holder { return t.idle.Front().Value.(*holder) }

// Expire forgets the IDs that have been idle for retention, and returns their number. It needs no record: an ID that a
// replay brings back has no open transaction, and expires again.
func (t *Table) Expire(retention time.Duration, now int64) (expired int) {
	for t.idle.Len() > 0 && t.oldestIdle().idleFor(retention, now) {
		t.remove(t.oldestIdle())
		expired++
	}
	if len(t.byID) == 0 {
		t.byID = nil // a map never shrinks
	}
	return expired
}

// Next is the first deadline of an open transaction, in ns since 1970; math.MaxInt64 if there is none.
func (t *Table) Next() int64 {
	if len(t.open) == 0 {
		return math.MaxInt64
	}
	return t.open[0].Deadline()
}

// Shift is called when the clock has jumped by that many ns. It moves the stored times along, so that transactions and
// idle IDs keep the time that they have left.
func (t *Table) Shift(by int64) {
	for _, h := range t.byID {
		h.Changed += by
		if h.Began != 0 {
			h.Began += by
		}
	}
}

// Resume is called after a replay. It moves stored times that lie in the future back to now, so that a clock that was
// once ahead does not postpone timeouts or expiry.
func (t *Table) Resume(now int64) {
	for _, h := range t.byID {
		h.Began = min(h.Began, now)
		h.Changed = min(h.Changed, now)
	}
	heap.Init(&t.open)
}

// List returns the first txn.ListPage IDs that follow m.After, and whether there are more.
func (t *Table) List(m *txn.List) (page []txn.Status, more bool) {
	for h := range t.sorted.after(m.After) {
		if m.OpenOnly && h.State != txn.Open {
			continue
		}
		if len(page) == txn.ListPage {
			return page, true
		}
		page = append(page, h.Status)
	}
	return page, false
}

// Describe returns the status of an ID, and a page of its partitions.
//
// Errors: UnknownTransaction.
func (t *Table) Describe(id string, m *txn.Describe) (*txn.Description, error) {
	h := t.byID[id]
	if h == nil {
		return nil, Unknown(id)
	}
	d := &txn.Description{Status: h.Status}
	rest := h.targets[min(m.Skip, uint32(len(h.targets))):]
	if len(rest) > txn.MaxItems {
		rest, d.Next = rest[:txn.MaxItems], m.Skip+txn.MaxItems
	}
	for _, to := range rest {
		d.Partitions = append(d.Partitions, txn.Partition{Topic: to.Topic, Number: to.Partition})
	}
	return d, nil
}

// deadlines is a heap of the open transactions.
type deadlines []*holder

func (d deadlines) Len() int           { return len(d) }
func (d deadlines) Less(i, j int) bool { return d[i].Deadline() < d[j].Deadline() }

func (d deadlines) Swap(i, j int) {
	d[i], d[j] = d[j], d[i]
	d[i].heapIndex, d[j].heapIndex = i, j
}

func (d *deadlines) Push(x any) {
	h := x.(*holder)
	h.heapIndex = len(*d)
	*d = append(*d, h)
}

func (d *deadlines) Pop() any {
	last := len(*d) - 1
	h := (*d)[last]
	(*d)[last] = nil
	*d = (*d)[:last]
	return h
}
