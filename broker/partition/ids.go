package partition

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/protocol"
)

// expireIDs forgets the message IDs that are too old to count as duplicates any more. There may be many, so it releases
// the state's lock between steps.
func (p *Core) expireIDs() {
	for more := true; more; {
		st := p.lockState()
		more = st.ids.ExpireSome()
		st.Unlock()
	}
}

// RememberedIDs is the number of message IDs that the partition holds.
func (p *Core) RememberedIDs() int { return int(p.sharedIDs.Size.Load()) }

// CheckRerouting checks, before a change that sends message IDs to other partitions, that no remembered ID would be
// missed as a duplicate. It locks the state for ids.Window.CheckRerouting, which has the rule.
func (p *Core) CheckRerouting(window time.Duration) error {
	st := p.lockState()
	defer st.Unlock()
	return st.ids.CheckRerouting(window)
}

// openStateForRun locks the state for a publish with IDs. If the topic has gained partitions, it first finds the
// messages that another partition has stored.
func (p *Core) openStateForRun(r *ids.Run) (*state, error) {
	for {
		partitions := p.topic.Settings().Partitions
		if err := p.findElsewhere(r); err != nil {
			return nil, p.partLog.At(err)
		}
		st, err := p.openStateForIDs()
		if err != nil || p.topic.Settings().Partitions == partitions {
			return st, err
		}
		st.Unlock() // a new partition may have been told meanwhile that this one lacks the IDs
	}
}

// Two partitions that get copies of a message at once can both give way. Each then waits for a random time, whose
// limit doubles with every attempt, from firstClaimPause to lastClaimPause.
const (
	firstClaimPause = 2 * time.Millisecond
	lastClaimPause  = 512 * time.Millisecond
)

var errIDsClaimed = &protocol.Error{Code: protocol.NoQuorum, Hint: "nothing was stored; send it again",
	Detail: "another partition is still storing a message with one of these IDs"}

// findElsewhere checks the routing of a run, and notes its originals in other partitions while there can be any.
func (p *Core) findElsewhere(r *ids.Run) error {
	if !r.Routed() {
		return nil
	}
	scope := &p.partLog.Scope
	if err := p.topic.AwaitPartitions(r.MostPartitions()); err != nil {
		return err
	}
	if err := r.CheckRouting(scope); err != nil || !ids.MayBeElsewhere(scope) {
		return err
	}
	ask := func(q ids.Query) (ids.Answer, error) { return p.topic.FindIDs(scope.Number, q) }
	for pause := firstClaimPause; pause <= lastClaimPause; pause *= 2 {
		if done, err := r.FindElsewhere(scope.Number, &p.sharedIDs, ask); done || err != nil {
			return err
		}
		time.Sleep(rand.N(pause))
	}
	return errIDsClaimed
}

// AsksOthers reports whether the publish of a run may have to wait for the topic's other partitions.
func (p *Core) AsksOthers(run *protocol.Run) bool {
	return ids.InRun(run) && ids.MayBeElsewhere(&p.partLog.Scope)
}

// FindIDs answers a partition that is about to store messages with IDs, which is this one if isAsker. Unless the answer
// is confirmed, it holds only after ConfirmIDs.
func (p *Core) FindIDs(q ids.Query, isAsker bool) (answer ids.Answer, confirmed bool, err error) {
	if err := p.partLog.Unavailable(); err != nil {
		return answer, false, err
	}
	complete := p.sharedIDs.ConfirmedGrowth.Load() == p.topic.Settings().GrownAt
	answer.Claimed = !isAsker && p.sharedIDs.Claimed(q)
	st, err := p.openStateForIDs()
	if err != nil {
		return answer, false, err
	}
	defer st.Unlock()
	answer.Originals = st.ids.Find(q)
	// The asker's own append confirms its leadership and its originals.
	return answer, isAsker || complete && len(answer.Originals) == 0, nil
}

// ConfirmIDs returns once an answer of FindIDs is safe to act on: no later leader can have stored one of the IDs, and the
// originals are committed, if it found any.
func (p *Core) ConfirmIDs(ctx context.Context, found bool) error {
	grownAt := p.topic.Settings().GrownAt
	settled := ids.Settled(&p.partLog.Scope)
	// The asker may itself have staged frames here, which it would write only after this answer.
	if err := p.WriteStaged(); err != nil {
		return err
	}
	var err error
	if found {
		err = p.partLog.Flush(ctx)
	} else {
		_, err = p.partLog.ReadBarrier(ctx)
	}
	if err == nil && settled {
		p.sharedIDs.ConfirmedGrowth.Store(grownAt)
	}
	return err
}
