package partition

import "github.com/millrace-mq/millrace/broker/partition/retention"

// compactionHost is the compaction.Host of a partition.
type compactionHost struct{ *Core }

func (p compactionHost) Lock() retention.Locked { return p.lockState() }
func (p compactionHost) ForgetSweeps()          { p.forgetSweeps() }
func (p compactionHost) DiskFull() bool         { return p.appender.DiskFull() }

// ForgetRemoved lets the tracker forget the aborted transactions whose messages compaction has removed.
func (p compactionHost) ForgetRemoved() {
	before := p.tracker.Forgettable()
	if before == 0 {
		return
	}
	st, err := p.openAvailable()
	if err != nil {
		return // the next compaction tries again
	}
	defer st.UnlockAll()
	for _, q := range st.queues { // otherwise the queues would count the removed messages as lost
		q.extend(p.partLog.Visible().Offset)
	}
	st.saved.Dirty = true
	d := p.producers.Lock()
	defer d.Unlock()
	d.Tracker.Forget(before)
}
