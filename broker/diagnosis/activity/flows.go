package activity

import (
	"fmt"
)

const (
	// LongChain is the step from which the diagnosis names a chain.
	LongChain = 100
	// loopingChain is the step from which a chain makes its queue Unusual. The broker cannot know whether it will end.
	loopingChain = 1000
)

// Chain is a flow that has continued within Window.
type Chain struct {
	Step uint64 // that it has reached; its first job is step 1
	Job  Job    // that returned this step
}

// longer returns the chain with more steps. Either may be nil.
func longer(a, b *Chain) *Chain {
	switch {
	case a == nil:
		return b
	case b == nil:
		return a
	case b.Step > a.Step, b.Step == a.Step && b.Job.Outranks(&a.Job):
		return b
	}
	return a
}

// longChain reports a flow with so many steps that it may be an endless loop. It changes the queue's state only from
// loopingChain steps on, since a long chain can be intended.
func (e *evidence) longChain() finding {
	c := e.Longest
	if c == nil {
		return finding{}
	}
	clause := fmt.Sprintf("the flow of job %s has reached step %s and may be a loop (its steps count as publishes; see %s)",
		e.address(&c.Job), grouped(c.Step), e.flowsCommand())
	return finding{Unusual, 1, c.Step >= loopingChain, clause, &c.Job}
}

// unfairBatch returns a clause about a batch that keeps other batches waiting although the queue is fair, or "".
// Fairness is between keys, so all parts without a key share one turn.
func (e *evidence) unfairBatch() string {
	j := e.Keyless
	if j == nil {
		return ""
	}
	return fmt.Sprintf("other batches wait behind %s of %s, because parts without a key share one fair turn "+
		"(give them keys, or set inherit_key=yes for new batches)", count(j.Waiting, "part"), e.name(j))
}
