package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/broker/partition"
	"github.com/millrace-mq/millrace/internal/memlimit"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

const (
	// memoryWarningPercent is how full the memory budget is when health begins to warn.
	memoryWarningPercent = 80
	// namedMemoryUsers is how many of the largest users that warning names.
	namedMemoryUsers = 3
	// negligibleUserRatio is how many times smaller than the largest user one must be to be left out. Its remedy would
	// remove data and gain nearly nothing.
	negligibleUserRatio = 10
)

// memoryBudget converts Options.StateBytes to the limit, in bytes, on the memory for state such as message IDs and
// delayed messages. A negative value means no limit. 0 selects the default, which follows from the process's memory
// limit and shrinks by what clients have borrowed; see lendToClients.
func (b *Broker) memoryBudget(stateBytes int64) int64 {
	switch {
	case stateBytes < 0:
		return budget.Unlimited
	case stateBytes == 0:
		return budget.Default(memlimit.Current(), b.InMemory()) - b.lent.Load()
	}
	return stateBytes
}

// admitNewTopic refuses a topic whose partitions do not fit in the memory budget. A topic that already exists is not
// refused here, so that a client that creates its topics at every start still gets ErrTopicExists.
func (b *Broker) admitNewTopic(name string, partitions int) error {
	bytes := int64(partitions) * partition.PartitionMemory
	if b.rt.Memory.FitsNewTopic(bytes) {
		return nil
	}
	if _, err := b.catalog.current(context.Background(), name); !errors.Is(err, code.ErrUnknownTopic) {
		return err
	}
	return b.rt.Memory.Admit(budget.NoTopic, name, budget.Partitions, bytes)
}

// admitPartitions refuses to raise the number of the topic's partitions to total, if the new ones and their queues do not
// fit in the memory budget.
func (t *Topic) admitPartitions(total int) error {
	each := partition.PartitionMemory + int64(t.subs.count.Load())*partition.QueueMemory
	return t.broker.rt.Memory.Admit(t.id, t.name, budget.Partitions, int64(total-t.Settings().Partitions)*each)
}

// admitQueue refuses a new queue that does not fit in the memory budget. Jobs cannot die without the queue of a
// dead-letter topic, so that one is always admitted.
func (t *Topic) admitQueue(name string) error {
	if name == settingrules.DeadLetterQueue {
		return nil
	}
	return t.broker.rt.Memory.Admit(t.id, t.name, budget.Queues, int64(t.Settings().Partitions)*partition.QueueMemory)
}

// coordinatorMemory counts the members of groups, which belong to no partition.
type coordinatorMemory struct {
	own     *budget.Account
	reserve *budget.Account // for the coordinator on another node
	measure atomic.Pointer[func() int64]
}

func (c *coordinatorMemory) open(memory *budget.Budget) {
	c.own = memory.Open(budget.NoTopic, "")
	c.reserve = memory.OpenReserve(budget.NoTopic, "")
}

// update measures the memory of the group coordinators again, if the server has supplied a function for that.
func (c *coordinatorMemory) update() {
	if measure := c.measure.Load(); measure != nil {
		c.own.Set(budget.Groups, (*measure)())
	}
}

// MeasureCoordinator sets the function that tells each round of maintenance how many bytes the members of groups take.
func (b *Broker) MeasureCoordinator(bytes func() int64) { b.coordinator.measure.Store(&bytes) }

// memoryWarnings returns health warnings if the memory budget for state is nearly used up, or has recently refused a
// request. So that an operator knows what to reduce, further warnings name the largest topic and the largest users of
// the budget.
func (b *Broker) memoryWarnings() []health.Warning {
	memory := b.rt.Memory
	percent := memory.Percent()
	if percent < memoryWarningPercent && !memory.RefusedWithin(clientmem.RefusalReported) {
		return nil
	}
	list := []health.Warning{{
		Text: fmt.Sprintf("the memory budget is %d %% full for the largest topic, which may have three quarters of what other state leaves of %s",
			percent, mebibytes(memory.Limit())),
		Advice: "at 100 %, requests that add state are refused; reduce the largest users, or give the broker more memory",
	}}
	if t := memory.LargestTopic(); t.Bytes > 0 {
		list = append(list, health.Warning{
			Text:   fmt.Sprintf("the largest topic takes %s, and its limit is %s", mebibytes(t.Bytes), mebibytes(t.Limit)),
			Topics: []string{t.Name},
			Advice: "the limit rises when other topics take less",
		})
	}
	users := memory.Largest(namedMemoryUsers)
	for _, u := range users {
		// The users are sorted by size, and those far below the largest are not worth naming.
		if u.Bytes < users[0].Bytes/negligibleUserRatio {
			break
		}
		w := health.Warning{Text: fmt.Sprintf("%s take %s of the memory budget", u.Kind.Noun(), mebibytes(u.Bytes)), Advice: u.Kind.Remedy()}
		if u.Topic != "" {
			w.Text += " in topic"
			w.Topics = []string{u.Topic}
		}
		list = append(list, w)
	}
	return list
}

// suspensionWarnings returns health warnings for queues that do not apply one of their rules at the moment, such as
// priorities or fairness, usually for lack of memory. There is one warning for each rule, which lists the affected
// queues in the partitions that this node leads.
func (b *Broker) suspensionWarnings() (list []health.Warning) {
	byRule := map[activity.Rule]health.Warning{}
	for _, t := range b.topics.inOrder() {
		var suspended []partition.SuspendedRule
		for _, p := range t.Partitions() {
			suspended = append(suspended, p.SuspendedRules()...)
		}
		slices.SortFunc(suspended, func(x, y partition.SuspendedRule) int {
			return cmp.Or(cmp.Compare(x.Queue, y.Queue), cmp.Compare(x.Rule, y.Rule))
		})
		for _, s := range slices.Compact(suspended) {
			w := byRule[s.Rule]
			w.Topics = append(w.Topics, t.name)
			w.Queues = append(w.Queues, s.Queue)
			byRule[s.Rule] = w
		}
	}
	for _, rule := range slices.Sorted(maps.Keys(byRule)) {
		w := byRule[rule]
		w.Text = "queues that have suspended the rule " + rule.Describe()
		w.Advice = "add workers, or give the broker more memory"
		switch rule {
		case activity.RuleKeyLimit:
			w.Advice = "a batch stays in one partition; give its steps the key of their job, or use a topic with one partition"
		case activity.RuleKeyRate:
			w.Advice = "under latest, steps inherit no key; give each step a key in the handler that returns it"
		case activity.RuleOrder:
			w.Advice = "this frees the memory and disk space that open batches hold, and ends as the backlog drains"
		}
		list = append(list, w)
	}
	return list
}

func mebibytes(n int64) string { return fmt.Sprintf("%.1f MiB", float64(n)/(1<<20)) }

// memoryStats are the statistics of the budgets for state and for clients.
func (b *Broker) memoryStats() []protocol.Stat {
	memory := b.rt.Memory
	list := []protocol.Stat{
		{Name: "state_limit_bytes", Value: uint64(memory.Limit())},
		{Name: "state_reserved_bytes", Value: uint64(max(0, memory.Reserved()))},
		{Name: "state_full_percent", Value: uint64(max(0, memory.Percent()))},
	}
	var refusals uint64
	for kind := range budget.Kinds {
		refusals += memory.Refusals(kind)
		list = append(list, protocol.Stat{Name: kind.Stat(), Value: uint64(max(0, memory.Bytes(kind)))})
	}
	list = append(list, protocol.Stat{Name: "state_refusals", Value: refusals})
	return append(list, b.clientStats()...)
}
