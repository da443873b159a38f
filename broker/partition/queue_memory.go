package partition

import (
	"cmp"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
)

// The keys and priorities of a backlog take their memory from the node's budget. When it has no room, the rules that
// need them are suspended, and no request is refused.

const (
	// guaranteedBytes is the memory that the keys of a queue and the priorities of a partition get even from a full
	// budget, so that a short backlog keeps its rules. A small budget guarantees less.
	guaranteedBytes = 16 << 10
	// priorityStep is about what queue.Priorities takes at a time.
	priorityStep = 1600
	// leaseGranularity keeps most leases and acks from changing the budget's counters, which all cores share.
	leaseGranularity = 4 << 10
	// guaranteedHeld is how many jobs of a queue may be leased or retrying even if their memory overdraws the budget.
	guaranteedHeld = 1000
)

// backlogLimit returns how much memory the keys of a queue, or the priorities of the partition, may grow to, given that
// they now take held bytes. That is what they have plus the free room in the node's budget. Even a full budget leaves
// them a small minimum, so that a short backlog keeps its order and priorities.
func (st *state) backlogLimit(held int64) int64 {
	p := st.part
	limit := held + p.memory.BacklogRoom()
	limit = max(limit, min(guaranteedBytes, p.rt.Memory.Limit()/1024))
	return min(limit, cmp.Or(p.rt.BacklogBytes, limit))
}

// resetPriorities gives the state an empty table of message priorities, which all its queues share, before the queues
// are built or rebuilt. The table asks whether the memory budget allows it to grow.
func (st *state) resetPriorities() {
	st.priorities = &queue.Priorities{MayGrow: st.hasRoomForPriorities}
}

// hasRoomForPriorities reports whether the memory budget lets the partition track the priorities of more messages. It
// is queue.Priorities.MayGrow.
func (st *state) hasRoomForPriorities() bool {
	st.reportPriorities()
	if held := st.priorities.Bytes(); held+priorityStep <= st.backlogLimit(held) {
		return true
	}
	for _, q := range st.queues {
		if q.machine.LimitsKeys() {
			return true // to keep the order of a key, the queue would have to give up all priorities and turns
		}
	}
	return false
}

// setPriority gives the messages [base, end), which were just appended or replayed, their priority (lane) in all
// queues. If the table has no room, they are delivered without it, and a metric counts them once for each queue.
func (st *state) setPriority(base, end uint64, lane protocol.Lane) {
	refused := st.priorities.Set(base, end, lane)
	if refused == 0 {
		return
	}
	for _, q := range st.queues {
		q.part.rt.Counts.Unlaned.Add(refused)
	}
}

// restorePriorities loads the priorities of waiting messages from their section of a checkpoint, if it has one. The
// queues refer to the priorities, so this runs before the queues are restored, unlike the other sections.
func (st *state) restorePriorities(sections []checkpoint.StoredSection) error {
	for _, s := range sections {
		if s.Tag == prioritiesSection {
			return st.priorities.Load(s.Body)
		}
	}
	return nil
}

// savePriorities appends the checkpoint section with the priorities that all queues share.
func (st *state) savePriorities(dst []byte) []byte {
	return st.priorities.AppendSnapshot(dst)
}

// reportPriorities tells the budget the size of the priorities.
func (st *state) reportPriorities() {
	bytes := st.priorities.Bytes()
	st.part.memory.Add(budget.Priorities, bytes-st.reportedPriorities)
	st.reportedPriorities = bytes
}

// reportMemory tells the node's memory budget how much the queue's keys, priorities and leases have changed since the
// last call. A removed queue gives everything back. The size of the leases is rounded, so that most leases and acks do
// not touch the budget's shared counters. It also notes which rules the queue has suspended for lack of memory.
func (q *queueState) reportMemory() {
	var size queue.Memory
	if !q.removed {
		size = q.machine.Memory()
		size.Leases += q.limiter.Memory()
		size.Leases -= size.Leases % leaseGranularity
		q.noteSuspension()
	}
	if size == q.reported {
		return
	}
	q.part.memory.Add(budget.Keys, size.Keys-q.reported.Keys)
	q.part.memory.Add(budget.Priorities, size.Priorities-q.reported.Priorities)
	q.part.memory.Add(budget.Leases, size.Leases-q.reported.Leases)
	q.reported = size
}

// limitKeys tells the state machine how much memory it may now use to track the keys of waiting jobs. The limit depends
// on the free room in the node's budget, so it is set again before each use.
func (q *queueState) limitKeys() {
	if q.machine.UsesKeys() {
		q.machine.SetKeyMemory(q.state.backlogLimit(q.reported.Keys))
	}
}

// lacksRoomForLeases reports whether the queue must stop leasing because the disk has no space for the records, or
// because its leases and retry timers overdraw the memory budget. It remembers the answer, so that resumeQueues wakes
// the consumers later.
func (q *queueState) lacksRoomForLeases() bool {
	q.overdrawn = q.part.appender.NoSpaceToLease()
	if !q.overdrawn && q.part.memory.Overdrawn(budget.Leases) {
		counts := q.machine.Counts()
		q.overdrawn = counts.Leased+counts.Retrying >= guaranteedHeld
	}
	return q.overdrawn
}

// resumeQueues wakes the consumers of queues that have stopped for lack of memory or disk space, in case some is free again.
func (p *Core) resumeQueues() {
	var stopped []*queueState
	st := p.lockState()
	st.priorities.Prune()
	for _, q := range st.queues {
		if q.machine.Suspended().Keys || q.overdrawn {
			q.limitKeys()
			stopped = append(stopped, q)
		}
	}
	st.reportSuspensions()
	st.UnlockAll()
	for _, q := range stopped {
		q.refresh(true) // wakes a consumer, since jobs may be ready
	}
}

// suspension records which rules of a queue, such as fairness or priorities, were recently not applied, usually because
// the memory budget had no room for their state. Health and diagnoses report that.
type suspension struct {
	last                    queue.Suspension
	keys, priorities, order int64 // steady times until which they are reported
	keyRate                 int64 // likewise
	foreignKeys             foreignKeys
}

// noteSuspension notes which rules the queue is not applying now, such as fairness or priorities when memory is short.
// It is called before and after the queue leases. Each suspension is reported until an activity.Interval after it was
// last seen, so that monitoring also notices one that comes and goes between two samples.
func (q *queueState) noteSuspension() {
	s := &q.suspension
	before, current := s.last, q.machine.Suspended()
	s.last = current
	keys := current.Keys || before.Keys || current.Stops > before.Stops
	priorities := current.Priorities || before.Priorities
	order := q.flows.FinishesBatchesFirst()
	if !keys && !priorities && !order {
		return
	}
	until := q.part.rt.Clock.Steady() + int64(activity.Interval)
	if keys {
		s.keys = until
	}
	if priorities {
		s.priorities = until
	}
	if order {
		s.order = until
	}
}

// suspendedRules lists the rules that the queue is not applying, or recently was not, for health and diagnoses. A lack
// of memory for keys suspends several rules at once, so it lists only those that the queue's settings ask for.
func (q *queueState) suspendedRules() (rules []activity.Rule) {
	q.noteSuspension()
	now, settings := q.part.rt.Clock.Steady(), q.spec.Settings
	keys := now < q.suspension.keys
	if keys && settings.Get(protocol.SettingFair) != 0 {
		rules = append(rules, activity.RuleFair)
	}
	if keys && q.machine.HoldsKeysBack() {
		rules = append(rules, activity.RuleIndependentKeys)
	}
	if q.machine.HoldsKeysBack() && q.hadForeignKeys(now) {
		rules = append(rules, activity.RuleKeyLimit)
	}
	if now < q.suspension.keyRate {
		rules = append(rules, activity.RuleKeyRate)
	}
	if keys && settings.Get(protocol.SettingLatest) != 0 {
		rules = append(rules, activity.RuleLatest)
	}
	if now < q.suspension.order {
		rules = append(rules, activity.RuleOrder)
	}
	if now < q.suspension.priorities {
		rules = append(rules, activity.RulePriorities)
	}
	return rules
}

// SuspendedRule is a rule that a queue has suspended.
type SuspendedRule struct {
	Queue string
	Rule  activity.Rule
}

// suspensionReport is what a round of maintenance has found. It is immutable.
type suspensionReport struct {
	rules []SuspendedRule
	at    int64 // steady time
}

// suspensionReportLife ends a report that maintenance no longer renews, as after a change of leader.
const suspensionReportLife = 3 * activity.Interval

// reportSuspensions collects the rules that the queues have suspended, and stores the list where SuspendedRules can
// read it without the state's lock. Maintenance calls it in each round.
func (st *state) reportSuspensions() {
	p := st.part
	var rules []SuspendedRule
	for _, q := range st.queues {
		for _, rule := range q.suspendedRules() {
			rules = append(rules, SuspendedRule{Queue: q.spec.Name, Rule: rule})
		}
	}
	if len(rules) == 0 {
		p.suspended.Store(nil)
		return
	}
	p.suspended.Store(&suspensionReport{rules: rules, at: p.rt.Clock.Steady()})
}

// SuspendedRules returns the rules that were suspended at the last maintenance, in no order. It takes no lock, so that
// health does not wait for a busy partition. The caller must not change the result.
func (p *Core) SuspendedRules() []SuspendedRule {
	report := p.suspended.Load()
	if report == nil || env.Age(report.at, p.rt.Clock.Steady()) > suspensionReportLife {
		return nil
	}
	return report.rules
}
