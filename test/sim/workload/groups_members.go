package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// commitStyle is how members commit.
type commitStyle string

const (
	automaticCommits commitStyle = "automatic"
	manualCommits    commitStyle = "manual"
	// backgroundCommits are manual, and the loop goes on without waiting for them.
	backgroundCommits commitStyle = "background"
	atomicCommits     commitStyle = "atomic"
)

// memberStyle is how the members of a run behave.
type memberStyle struct {
	commits  commitStyle
	options  []client.GroupOption
	static   bool // each slot has an Instance name
	stalls   bool // some batches take longer than a rebalance waits, or than MaxHold
	maxHold  bool // it is short
	partials bool // some batches are processed only in part
}

// member is one life of a member's process.
type member struct {
	*Process
	groups  *groups
	history *model.Member
	rng     *rand.Rand
	stop    context.CancelFunc
	owned   map[uint32]bool // as its hooks were told
	turns   map[uint32]int  // how often it was assigned each partition

	producer   *client.Producer
	lastCommit <-chan struct{} // closed when the newest background commit has ended; they keep their order
}

func (w *groups) chooseStyle() {
	w.style = memberStyle{
		commits:  Pick(w.Choices, "groups.commits", 70, automaticCommits, manualCommits, backgroundCommits, atomicCommits, atomicCommits),
		static:   w.On("groups.instances", 25),
		stalls:   w.Fault("groups.stalls", 30),
		partials: w.On("groups.partial_batches", 40),
	}
	maybe := func(on bool, option client.GroupOption) {
		if on {
			w.style.options = append(w.style.options, option)
		}
	}
	maybe(w.style.commits == manualCommits || w.style.commits == backgroundCommits, client.ManualCommit())
	maybe(w.On("groups.short_sessions", 60), client.SessionTimeout(1500*time.Millisecond))
	w.style.maxHold = w.style.stalls && w.On("groups.max_hold", 50)
	maybe(w.style.maxHold, client.MaxHold(time.Second))
	w.history.CommitsAll = w.style.commits != backgroundCommits
}

func (w *groups) startMembers() {
	w.members = make([]*member, Pick(w.Choices, "groups.members", 85, 1, 2, 2, 3, 4))
	for slot := range w.members {
		w.Go(func(ctx context.Context) {
			rng := w.Rand(fmt.Sprint("member slot ", slot))
			for life := 0; Sleep(ctx, Between(rng, 0, w.paced(OneOf(rng, 100*time.Millisecond, 2*time.Second)))); life++ {
				w.runMember(ctx, slot, fmt.Sprintf("member-%d.%d", slot, life))
			}
		})
	}
	anyMember := func(name string, on bool, step func(context.Context, *rand.Rand, *member)) {
		if !on {
			return
		}
		w.Repeat(name, 2*time.Second, func(ctx context.Context, rng *rand.Rand) {
			if members := w.presentMembers(); len(members) > 0 {
				step(ctx, rng, OneOf(rng, members...))
			}
		})
	}
	anyMember("groups leaves", w.On("groups.leaves", 60), func(_ context.Context, _ *rand.Rand, m *member) { m.leave() })
	anyMember("groups kills", w.Fault("groups.kills", 35), func(_ context.Context, _ *rand.Rand, m *member) { m.Kill() })
	anyMember("groups network", w.Fault("groups.network", 40), func(ctx context.Context, rng *rand.Rand, m *member) { m.troubleNetwork(ctx, rng) })
}

func (w *groups) presentMembers() []*member {
	w.mu.Lock()
	defer w.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(w.members), func(m *member) bool { return m == nil })
}

// runMember returns when the loop of a new member has ended.
func (w *groups) runMember(ctx context.Context, slot int, name string) {
	process, err := w.Connect(ctx, name)
	if err != nil {
		return
	}
	defer process.Exit()
	ctx, stop := context.WithCancel(process.Alive)
	defer stop()
	m := &member{Process: process, groups: w, rng: w.Rand(name), stop: stop, owned: map[uint32]bool{}, turns: map[uint32]int{}}
	m.history = &model.Member{Name: name, Joined: w.Now(), Left: model.Never}
	admitted := false
	w.locked(func() {
		if admitted = w.dismissals == 0; admitted {
			w.members[slot] = m
		}
	})
	if !admitted {
		return
	}
	defer w.locked(func() { w.members[slot] = nil })

	w.Note(name, "joins")
	err = m.consume(ctx, slot)
	w.Note(name, "stops, error %v", err)
	afterFault := !w.Conditions().Calm(w.Now())
	switch {
	case ctx.Err() != nil, w.mayBeDamage(err):
	case afterFault && w.style.maxHold && errors.Is(err, client.ErrStuck):
		w.Reach("member stuck")
	case afterFault && w.style.commits == atomicCommits && errors.Is(err, protocol.UnknownOutcome):
		w.Reach("member ends with an unknown transaction")
	case afterFault && w.style.static && errors.Is(err, protocol.Exists): // the join of its predecessor was delayed
		w.Reach("member replaced by its instance")
	default:
		w.Require(false, "group/error", "%s gave up: %v", name, err)
	}
}

// leave ends the loop of the member in order.
func (m *member) leave() {
	w := m.groups
	w.Note(m.Name, "leaves")
	w.locked(func() { m.history.Left = min(m.history.Left, w.Now()) })
	m.stop()
}

func (m *member) consume(ctx context.Context, slot int) (err error) {
	w := m.groups
	options := append(slices.Clone(w.style.options), client.WithGroupHooks(client.GroupHooks{
		Assigned: m.hook("is assigned", true), Revoking: m.hook("releases", false), Lost: m.hook(lostVerb, false),
	}))
	if w.style.static {
		options = append(options, client.Instance(fmt.Sprint("slot-", slot)))
	}
	group, err := m.JoinGroup(groupName, []string{w.topic}, options...)
	if err != nil {
		return err
	}
	if m.producer, err = m.NewProducer(client.DeliveryTimeout(Pick(w.Choices, "groups.transaction_timeout", 40, 30*time.Second, 2*time.Second))); err != nil {
		return err
	}
	for batch, err := range group.Batches(ctx) {
		if err != nil {
			return err
		}
		m.commit(batch, m.process(batch))
	}
	return nil
}

const lostVerb = "has lost"

// hook returns a hook that follows which partitions the member owns.
func (m *member) hook(verb string, owns bool) func(string, []uint32) {
	w := m.groups
	return func(_ string, partitions []uint32) {
		w.Note(m.Name, "%s %v", verb, partitions)
		w.Reach("member " + verb)
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, partition := range partitions {
			// A partition that is being released can still be lost before its last commit is answered.
			w.Require(m.owned[partition] != owns || verb == lostVerb, "group/hooks", "%s %s partition %d twice", m.Name, verb, partition)
			if owns {
				m.owned[partition] = true
				m.turns[partition]++
			} else {
				delete(m.owned, partition)
			}
		}
	}
}

// process takes the records of a batch.
func (m *member) process(batch *client.GroupBatch) *model.Batch {
	w := m.groups
	b := &model.Batch{Member: m.history, Partition: batch.Partition(), Epoch: batch.Epoch(), First: batch.First(), At: w.Now()}
	w.locked(func() {
		b.Turn = m.turns[b.Partition]
		w.history.Batches = append(w.history.Batches, b)
	})
	w.Note(m.Name, "gets %d@%d to %d in epoch %d", b.Partition, b.First, batch.End(), b.Epoch)
	var kept []*client.Record // they must stay as they are until the batch ends
	defer func() {
		for i := range kept {
			w.Require(w.entryOf(kept[i]).Intact, "group/record-bytes", "%s: %d@%d changed during its batch", m.Name, b.Partition, kept[i].Offset)
		}
	}()
	for r := range batch.Records() {
		if w.style.partials && len(b.Entries) > 0 && m.rng.IntN(4) == 0 {
			break // r must come again
		}
		e := w.entryOf(r)
		if e.Intact {
			kept = append(kept, r)
		}
		w.locked(func() { b.Entries = append(b.Entries, e) })
		if w.style.stalls && w.Loaded() && m.rng.IntN(50) == 0 {
			w.Disturb()
			w.Note(m.Name, "stalls")
			Sleep(m.Alive, Between(m.rng, 300*time.Millisecond, 3*time.Second))
		}
		Sleep(m.Alive, Between(m.rng, 0, OneOf(m.rng, 0, w.paced(30*time.Millisecond))))
	}
	return b
}

// commit commits what the member has processed of a batch, or records that the client will.
func (m *member) commit(batch *client.GroupBatch, b *model.Batch) {
	w := m.groups
	if len(b.Entries) == 0 {
		return
	}
	c := &model.Commit{Batch: b, Address: model.Address{Partition: b.Partition, Offset: b.Entries[len(b.Entries)-1].Offset + 1}}
	c.Start = w.Now()
	var outputs []client.Message
	w.locked(func() {
		if w.style.commits == atomicCommits {
			output := client.Message{Topic: groupOutputs, Value: []byte(strconv.Itoa(len(w.history.Commits)))}
			outputs, c.Outputs = slices.Repeat([]client.Message{output}, len(b.Entries)), len(b.Entries)
		}
		w.history.Commits = append(w.history.Commits, c)
	})
	send := func(request func() error) {
		call, err := w.Call(request)
		if failed, is := errors.AsType[*client.CommitError](err); is && !failed.Sent {
			call.Outcome = model.Refused
		}
		w.Note(m.Name, "commits %v in epoch %d, error %v", c.Address, b.Epoch, err)
		w.Reach(fmt.Sprintf("%s commit %v", w.style.commits, call.Outcome))
		w.locked(func() { c.Call, b.Rewinds = call, err != nil && outputs != nil })
	}
	switch w.style.commits {
	case manualCommits:
		send(func() error { return batch.CommitAt(m.Alive, c.Offset) })
	case backgroundCommits:
		previous, sent := m.lastCommit, make(chan struct{})
		m.lastCommit = sent
		due := time.Now().Add(Between(m.rng, 0, OneOf(m.rng, 0, time.Second)))
		w.Go(func(context.Context) {
			defer close(sent)
			if previous != nil {
				<-previous
			}
			Sleep(m.Alive, time.Until(due))
			send(func() error { return batch.CommitAt(m.Alive, c.Offset) })
		})
	case atomicCommits:
		send(func() error { return batch.CommitAtAndSend(m.Alive, m.producer, c.Offset, outputs...) })
	}
}
