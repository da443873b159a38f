package coordinator

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/storage/offset"
)

const (
	// callTimeout bounds one call to a leader.
	callTimeout = 5 * time.Second
	// maxCalls bounds the running calls to one node. Further ones wait here, because that node would refuse them, and
	// would also refuse this node's other calls. Calls to this node count until their handler returns, even after a
	// timeout.
	maxCalls = 2048
)

// leaders is how the coordinators of a cluster reach partitions. No method is called under a coordinator's lock.
type leaders struct {
	broker  *broker.Broker
	cluster forward.Cluster
	life    context.Context
	spawn   func(func()) // Groups.spawn

	mu      sync.Mutex
	running map[uint64]chan struct{} // by node: one element for each running call
}

// callsTo returns the semaphore of the calls to a node.
func (l *leaders) callsTo(node uint64) chan struct{} {
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.running[node] == nil {
		l.running[node] = make(chan struct{}, maxCalls)
	}
	return l.running[node]
}

// verb is what a call asks of a leader.
type verb string

const (
	verbStates verb = "states" // the group's state in the partitions
	verbLags   verb = "lags"   // the same with lags, and without confirming leadership
	verbOwn    verb = "own"    // append Owners
	verbSeek   verb = "seek"   // move the group to Items
	verbForget verb = "forget" // delete the group in the topic
	verbClear  verb = "clear"  // delete the group in the partitions
	verbTopics verb = "topics" // the topics that know the group
	verbGroups verb = "groups" // one page of group names after Group

	verbCommit  verb = "commit"  // commit Offsets
	verbOffsets verb = "offsets" // the group's offsets with their metadata
)

// call is the request of nodeop.Groups.
type call struct {
	Verb       verb     `json:"verb"`
	Group      string   `json:"group"`
	Topic      string   `json:"topic,omitempty"`
	ID         uint64   `json:"id,omitempty"`
	Partitions []uint32 `json:"partitions,omitempty"`

	Started bool                   `json:"started,omitempty"`
	Owners  []owner                `json:"owners,omitempty"` // one for each partition
	Items   []protocol.OffsetsItem `json:"items,omitempty"`
	Preview bool                   `json:"preview,omitempty"`
	MinIdle time.Duration          `json:"min_idle,omitempty"` // of verbForget: keep a group that was used within this time

	// of verbCommit and verbOffsets
	Name    []byte             `json:"name,omitempty"`    // of the group, which need not be UTF-8
	Offsets []kafkawire.Offset `json:"offsets,omitempty"` // one for each partition
	Unowned bool               `json:"unowned,omitempty"` // commit under the current epoch of a partition that has no owner
	Stable  bool               `json:"stable,omitempty"`  // see kafkawire.GroupCall
}

// owner is an OWNER record to be appended.
type owner struct {
	Member   uint64 `json:"member"`
	Epoch    uint32 `json:"epoch"`
	Instance []byte `json:"instance,omitempty"`
	Late     bool   `json:"late,omitempty"`
}

// reply is the reply of nodeop.Groups.
type reply struct {
	States    []state             `json:"states,omitempty"` // one for each partition
	Codes     []protocol.Code     `json:"codes,omitempty"`  // of Owners
	Moved     []protocol.SeekItem `json:"moved,omitempty"`
	Forgotten int                 `json:"forgotten,omitempty"`
	Names     []string            `json:"names,omitempty"`
	Offsets   []kafkawire.Offset  `json:"offsets,omitempty"`
}

// call sends c to a node with a timeout, and checks that the reply has an entry for each partition or offset, so that
// callers can index it.
func (l *leaders) call(ctx context.Context, node uint64, c call) (r reply, err error) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	r, err = leadercall.Send[reply](ctx, l.send, node, nodeop.Groups, c)
	perPartition := c.Verb == verbStates || c.Verb == verbLags || c.Verb == verbOwn
	complete := len(r.States) == len(c.Partitions) && len(r.Codes) == len(c.Owners)
	if err == nil && perPartition && !complete {
		err = fmt.Errorf("coordinator: node %016x answered for %d of %d partitions", node, len(r.States), len(c.Partitions))
	}
	if err == nil && len(r.Offsets) != len(c.Offsets) {
		err = fmt.Errorf("coordinator: node %016x answered for %d of %d offsets", node, len(r.Offsets), len(c.Offsets))
	}
	return r, err
}

// send makes a call, and returns when ctx ends at the latest. Cluster.Call runs this node's handler on the calling
// goroutine, and a hung disk blocks that regardless of ctx. The group must go on with the partitions' new leaders then.
func (l *leaders) send(ctx context.Context, node uint64, op protocol.Opcode, request []byte) (_ []byte, err error) {
	defer func() { err = leadercall.Interrupted(fmt.Sprintf("node %016x", node), err) }()
	// running is a semaphore that limits the calls in progress to one node.
	running := l.callsTo(node)
	select {
	case running <- struct{}{}:
	case <-ctx.Done():
		return nil, ctx.Err()
	}
	if node != l.cluster.Self() {
		defer func() { <-running }()
		return l.cluster.Call(ctx, node, op, request)
	}
	// A call to this node runs on another goroutine, so that the wait for it can end with ctx.
	var encoded []byte
	done := make(chan error, 1)
	l.spawn(func() {
		var err error
		encoded, err = l.cluster.Call(ctx, node, op, request)
		<-running
		done <- err
	})
	select {
	case err := <-done:
		return encoded, err
	case <-ctx.Done():
		return nil, ctx.Err()
	// This node is stopping, and spawn may then have started nothing.
	case <-l.life.Done():
		return nil, l.life.Err()
	}
}

// ref returns the name, ID and size by which other nodes identify t.
func ref(t *broker.Topic) forward.Topic {
	return forward.Topic{Name: t.Name(), ID: t.ID(), Partitions: uint32(len(t.Partitions()))}
}

// each sends c to the leaders of the partitions, with one call per node. complete, if not nil, adds the arguments for
// that node's partitions, and take gets each reply, one at a time. If a call that writes may have taken effect without
// an answer, the error is UNKNOWN_OUTCOME, even if another leader has plainly refused.
func (l *leaders) each(ctx context.Context, t *broker.Topic, partitions []uint32, c call, complete func(*call), take func(led []uint32, r *reply)) error {
	var mu sync.Mutex
	var unknown error // of a write; another leader's refusal must not hide it
	writes := c.Verb == verbForget || c.Verb == verbClear || c.Verb == verbCommit
	err := forward.EachLeader(l.cluster, ref(t), partitions, func(node uint64, led []uint32) error {
		c := c
		c.Topic, c.ID, c.Partitions = t.Name(), t.ID(), led
		if complete != nil {
			complete(&c)
		}
		r, err := l.call(ctx, node, c)
		mu.Lock()
		defer mu.Unlock()
		if err == nil {
			take(led, &r)
		} else if writes && (rpc.IsInterrupted(err) || errors.Is(err, protocol.UnknownOutcome)) {
			unknown = rpc.UnknownOutcome(err)
		}
		return err
	})
	return cmp.Or(unknown, err)
}

// states fetches a group's state in a topic, indexed by partition number, for the listed partitions (nil = all). A
// partition whose leader did not answer has the state unknown, and an error is returned too. It waits for missing
// leaders, except with verbLags.
func (l *leaders) states(t *broker.Topic, c call, partitions []uint32) ([]state, error) {
	topic := ref(t)
	if partitions == nil {
		partitions = topic.All()
	}
	if c.Verb == "" {
		c.Verb = verbStates
	}
	states := slices.Repeat([]state{unknown}, int(topic.Partitions))
	attempt := func() error {
		return l.each(l.life, t, partitions, c, nil, func(led []uint32, r *reply) {
			for i, n := range led {
				states[n] = r.States[i]
			}
		})
	}
	if c.Verb == verbLags {
		return states, attempt()
	}
	return states, forward.Policy(l.cluster).Retry(l.life, leadercall.ReadOnly, attempt)
}

// snapshot fetches a group's state in the partitions of some topics from their leaders. It returns a function that
// looks up the results, so that they can be used under a coordinator's lock. If a leader does not answer, there is an
// error too, but the result is still usable: that partition's epoch is corrected when its leader refuses the first
// OWNER record.
func (l *leaders) snapshot(group string, topics []*broker.Topic) (snapshot, error) {
	var mu sync.Mutex
	states := make(map[*broker.Topic][]state)
	err := forward.Concurrently(topics, func(t *broker.Topic) error {
		list, err := l.states(t, call{Group: group}, nil)
		mu.Lock()
		defer mu.Unlock()
		states[t] = list
		return err
	})
	return func(t *broker.Topic) []state { return states[t] }, err
}

// own has the partitions' leaders append the OWNER records of the events, which name each partition's new owner. It
// reports an outcome for every partition to the group, also for those whose leader did not answer, because the group
// waits for it and retries the failures.
func (l *leaders) own(g *coordinator, t *broker.Topic, events []*groupEvent) {
	// Keep only the latest event of each partition, because the machine waits only for that one.
	waiting := make(map[uint32]*groupEvent)
	var partitions []uint32
	for _, e := range events {
		if waiting[e.Grant.Number] == nil {
			partitions = append(partitions, e.Grant.Number)
		}
		waiting[e.Grant.Number] = e
	}
	reported := make(map[uint32]bool)
	// The first callback fills in the call to one leader, and the second reports that leader's answers.
	err := l.each(l.life, t, partitions, call{Verb: verbOwn, Group: g.name}, func(c *call) {
		for _, n := range c.Partitions {
			e := waiting[n]
			c.Owners = append(c.Owners, owner{Member: e.Member, Epoch: e.Grant.Epoch, Instance: []byte(e.Instance), Late: e.late})
		}
	}, func(led []uint32, r *reply) {
		for i, n := range led {
			w := &ownerWrite{group: g, topic: t, grant: waiting[n].Grant, remote: r.States[i]}
			reported[n] = true
			if r.Codes[i] == protocol.OK {
				w.report(nil)
			} else {
				w.report(r.Codes[i])
			}
		}
	})
	// The partitions that got no answer fail with the error of the calls.
	for _, n := range partitions {
		if !reported[n] {
			(&ownerWrite{group: g, topic: t, grant: waiting[n].Grant, remote: unknown}).report(err)
		}
	}
}

// seek moves a group's positions in a topic whose partitions have different leaders. It has two rounds. In the first,
// every leader only resolves its positions to offsets, so that an invalid position changes nothing. Unless preview is
// set, the second round moves the group to those offsets, and can safely be repeated.
func (l *leaders) seek(ctx context.Context, t *broker.Topic, group string, items []protocol.OffsetsItem, preview bool) ([]protocol.SeekItem, error) {
	if err := protocol.ValidGroup(group); err != nil {
		return nil, err
	}
	items = slices.Clone(items)
	var partitions []uint32
	for _, it := range items {
		if _, err := t.Partition(it.Partition); errors.Is(err, code.ErrUnknownPartition) {
			return nil, err
		}
		partitions = append(partitions, it.Partition)
	}
	moved := make([]protocol.SeekItem, len(items))
	// round sends each leader the items of its partitions, and records the results in moved.
	round := func(preview bool, repeat leadercall.Repeat) error {
		return forward.Policy(l.cluster).Retry(ctx, repeat, func() error {
			return l.each(ctx, t, partitions, call{Verb: verbSeek, Group: group, Preview: preview}, func(c *call) {
				c.Items = slices.DeleteFunc(slices.Clone(items), func(it protocol.OffsetsItem) bool { return !slices.Contains(c.Partitions, it.Partition) })
			}, func(_ []uint32, r *reply) {
				for i, it := range items {
					if len(r.Moved) > 0 && r.Moved[0].Partition == it.Partition {
						// Only the results of the first round are kept. A repeated move would report its own result as the position
						// before.
						if preview {
							moved[i] = r.Moved[0]
						}
						r.Moved = r.Moved[1:]
					}
				}
			})
		})
	}
	if err := round(true, leadercall.ReadOnly); err != nil || preview {
		return moved, err
	}
	for i := range items {
		items[i].Position = protocol.At(moved[i].After)
	}
	// After an error in the second round, other leaders may already have moved the group, so the outcome is unknown.
	return moved, rpc.UnknownOutcome(round(false, leadercall.Repeatable))
}

// forget has the leaders of the given partitions of t delete a group's offsets, and returns how many partitions had
// one. c is a call with verbForget or verbClear. Deleting twice does no harm, so it is retried after a change of
// leader.
func (l *leaders) forget(ctx context.Context, t *broker.Topic, in []uint32, c call) (partitions int, err error) {
	err = forward.Policy(l.cluster).Retry(ctx, leadercall.Repeatable, func() error {
		return l.each(ctx, t, in, c, nil, func(_ []uint32, r *reply) { partitions += r.Forgotten })
	})
	return partitions, err
}

// names asks every node that leads a partition, and returns the sorted union of their answers. If it also returns an
// error, the names from partitions without a reachable leader are missing.
func (l *leaders) names(c call) (names []string, err error) {
	err = forward.RequireLeaders(l.cluster)
	var mu sync.Mutex
	failed := forward.Concurrently(l.cluster.Leaders(), func(node uint64) error {
		r, err := l.call(l.life, node, c)
		mu.Lock()
		defer mu.Unlock()
		names = append(names, r.Names...)
		return err
	})
	slices.Sort(names)
	return slices.Compact(names), errors.Join(err, failed)
}

// topicsOf returns the topics that know a group, in the order of their names.
func (l *leaders) topicsOf(group string) (topics []*broker.Topic, err error) {
	names, err := l.names(call{Verb: verbTopics, Group: group})
	return appliedTopics(l.broker, names), err
}

// lags returns a group's state and lag in each partition of a topic. If the group has positions in only some of them,
// it asks again with Started, so that the others count their lag from their first message.
func (l *leaders) lags(t *broker.Topic, group string) []state {
	c := call{Verb: verbLags, Group: group}
	states, _ := l.states(t, c, nil)
	positioned := func(s state) bool { return s.Committed != offset.None }
	if slices.ContainsFunc(states, positioned) && slices.ContainsFunc(states, func(s state) bool { return !positioned(s) }) {
		c.Started = true
		states, _ = l.states(t, c, nil)
	}
	return states
}
