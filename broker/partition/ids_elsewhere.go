package partition

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/ids"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

// This file has both sides of the search for message IDs in a topic that has gained partitions. Package ids has the rules.

// IDSearch is a search for the originals of one run in the topic's other partitions. A connection starts the searches
// of all its runs before it appends the first, so that their round trips overlap.
type IDSearch struct {
	run  *ids.Run
	done chan struct{}
	err  error // set before done is closed
}

// AsksOthers reports whether the publish of a run may have to wait for the topic's other partitions.
func (p *Core) AsksOthers(run *protocol.Run) bool {
	return ids.InRun(run) && ids.MayBeElsewhere(&p.partLog.Scope)
}

// StartIDSearch starts the search for a run, or returns nil if it needs none. The caller must pass a search to
// AppendSearched.
func (p *Core) StartIDSearch(run *protocol.Run) *IDSearch {
	if !p.AsksOthers(run) || p.partLog.Unavailable() != nil {
		return nil
	}
	s := &IDSearch{run: ids.NewRun(), done: make(chan struct{})}
	s.err = s.run.Read(run)
	go func() {
		defer close(s.done)
		if s.err == nil {
			s.err = p.searchElsewhere(s.run)
		}
	}()
	return s
}

// AppendSearched waits for a search, and then is ScheduleOnce, StageOnce or AppendOnce for its run, which is the only entry.
func (p *Core) AppendSearched(s *IDSearch, entry []storage.Entry, sync, staged bool) Receipt {
	<-s.done
	defer s.run.Release()
	if s.err != nil {
		return Receipt{Err: p.partLog.At(s.err)}
	}
	b := publication{part: p, sync: sync, ids: s.run}
	if entry[0].Run.Flags&protocol.FlagDeliverAt != 0 {
		return b.schedule(&entry[0])
	}
	b.staged = staged
	return b.publish(entry, nil)[0]
}

// openStateForRun locks the state for a publish with IDs. If the topic has gained partitions, it first finds the
// messages that another partition has stored.
func (p *Core) openStateForRun(r *ids.Run) (*state, error) {
	for {
		if r.Searched != p.topic.Settings().Partitions {
			if err := p.searchElsewhere(r); err != nil {
				return nil, p.partLog.At(err)
			}
		}
		st, err := p.openStateForIDs()
		if err != nil || r.Searched == p.topic.Settings().Partitions {
			return st, err
		}
		st.Unlock() // the topic grew meanwhile, and a new partition may have stored the IDs
	}
}

// If two partitions get copies of a message at the same time, each may find the ID claimed by the other and back off.
// Each then waits for a random time, whose limit doubles with every attempt, from firstClaimPause to lastClaimPause.
const (
	firstClaimPause = 2 * time.Millisecond
	lastClaimPause  = 256 * time.Millisecond
)

var errIDsClaimed = &protocol.Error{Code: protocol.NoQuorum, Hint: "nothing was stored; send it again",
	Detail: "another partition is still storing a message with one of these IDs"}

// searchElsewhere checks that a run was sent to the right partition. As long as other partitions may still remember its
// IDs, it also asks them, and notes in r the messages that they have already stored.
func (p *Core) searchElsewhere(r *ids.Run) error {
	if err := p.learnOfGrowth(r); err != nil {
		return err
	}
	scope := &p.partLog.Scope
	r.Searched = p.topic.Settings().Partitions
	among := ids.PartitionsToAsk(scope) // first, because CheckRouting may accept a run just before the topic settles
	if err := r.CheckRouting(scope); err != nil {
		return err
	}
	if !r.Routed() || !ids.MayBeElsewhere(scope) {
		return nil
	}
	ask := func(q ids.Query) (ids.Answer, error) { return p.topic.AskForIDs(scope.Number, among, q) }
	for pause := firstClaimPause; pause <= lastClaimPause; pause *= 2 {
		if done, err := r.ClaimAndAsk(scope.Number, &p.sharedIDs, ask); done || err != nil {
			return err
		}
		time.Sleep(rand.N(pause))
	}
	return errIDsClaimed
}

// CatchUpPatience bounds the wait for the cluster's metadata before a publish with IDs.
const CatchUpPatience = time.Second

var errPartitionsUnknown = &protocol.Error{Code: protocol.NoQuorum, Hint: "nothing was stored; send it again",
	Detail: "the partition's leader cannot learn whether the topic has gained partitions, which may have these IDs"}

// learnOfGrowth brings this node's metadata up to date if the producer of a run, or an earlier leader of the partition,
// may have known of more partitions. If that fails, the run is refused, because one of those may have stored it already.
func (p *Core) learnOfGrowth(r *ids.Run) error {
	producerKnowsMore := int(r.MostPartitions()) > p.topic.Settings().Partitions
	firstOfTerm := r.Routed() && !p.KnowsPartitionCount()
	if !producerKnowsMore && !firstOfTerm {
		return nil
	}
	ctx, cancel := context.WithTimeout(context.Background(), CatchUpPatience)
	defer cancel()
	if err := p.topic.CatchUp(ctx); err != nil {
		return errPartitionsUnknown
	}
	p.ConfirmPartitionCount()
	return nil
}

// KnowsPartitionCount reports whether this leader knows of every partition that an earlier one may have known of.
func (p *Core) KnowsPartitionCount() bool { return p.sharedIDs.CaughtUp.Load() }

// ConfirmPartitionCount records that this node has caught up with the metadata since it began to lead the partition.
func (p *Core) ConfirmPartitionCount() { p.sharedIDs.CaughtUp.Store(true) }

// AnswerIDs tells a partition that is about to store messages which of their IDs this partition already has. isAsker is
// true if the partition is asking itself. If confirmed is false, the answer may be used only after ConfirmIDs has
// succeeded.
func (p *Core) AnswerIDs(q ids.Query, isAsker bool) (answer ids.Answer, confirmed bool, err error) {
	if err := p.partLog.Unavailable(); err != nil {
		return answer, false, err
	}
	hasAllMisplaced := p.sharedIDs.ConfirmedGrowth.Load() == p.topic.Settings().GrownAt
	answer.Claimed = !isAsker && p.sharedIDs.Claimed(q)
	st, err := p.openStateForIDs()
	if err != nil {
		return answer, false, err
	}
	defer st.Unlock()
	answer.Originals = st.ids.Find(q)
	isCurrent := hasAllMisplaced || !p.partLog.Replicated()
	surelyAbsent := isCurrent && len(answer.Originals) == 0
	// The asker's own append confirms its leadership and its originals.
	return answer, isAsker || surelyAbsent, nil
}

// ConfirmIDs returns once an answer of AnswerIDs is safe to act on: no later leader can have stored one of the IDs, and
// any original messages are committed. found says whether the answer lists originals.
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
