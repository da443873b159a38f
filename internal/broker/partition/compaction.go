package partition

import "github.com/millrace-mq/millrace/internal/broker/partition/compaction"

// compactionHost is the compaction.Host of a partition. Its compaction.Locked is the state.
type compactionHost struct{ *Core }

func (p compactionHost) Lock() compaction.Locked          { return p.lockState() }
func (p compactionHost) Open() (compaction.Locked, error) { return p.openState() }
func (p compactionHost) ForgetSweeps()                    { p.forgetSweeps() }

func (p compactionHost) ForgetRemoved() {
	before := p.tracker.Forgettable()
	if before == 0 {
		return
	}
	st, err := p.openServed()
	if err != nil {
		return // the next compaction tries again
	}
	defer st.UnlockAll()
	for _, q := range st.queues { // or they would count the gaps as lost messages
		q.extend(p.served.Visible().Offset)
	}
	st.saved.Dirty = true
	d := p.producers.Lock()
	defer d.Unlock()
	d.Tracker.Forget(before)
}

func (st *state) NewestGeneration() uint32 { return st.newest }
func (st *state) PendingSerials() []uint64 { return st.transactions.Outbox.Serials() }
