package meta

import (
	"cmp"
	"fmt"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// Limits of the state.
const (
	MaxOrigins = 10_000 // of one topic; more are replaced by AnyOrigin
	AnyOrigin  = "*"
	MaxNodes   = 64
	MaxVoters  = 5 // of the metadata group; the other members are learners

	maxTombstones = 100_000 // the oldest is forgotten
	maxRequests   = 4096    // proposals that are recognized when they are repeated
)

// State is the result of the commands applied so far.
//
// Ownership: not safe for concurrent use. The values that it returns are immutable.
type State struct {
	nodes      []Node
	removed    []NodeID
	group      Partition // the metadata group, with one replica on each node
	byName     map[string]*Topic
	byID       map[uint64]*Topic
	tally      tally
	spent      uint32
	generation uint32 // highest of all deleted topics
	access     Access
	logins     []Login // oldest first
	rosters    RosterTable
	tombstones recent[Tombstone]
	requests   recent[struct{}]
	repeats    binding.Repeats
}

// Genesis is the state that a cluster starts with. Its topics, spent epochs and users are those of the standalone
// broker that it was made from, or of the cluster that it was recovered from.
type Genesis struct {
	Nodes  []Node   `json:"nodes"`
	Topics []*Topic `json:"topics,omitempty"`
	Spent  uint32   `json:"spent,omitempty"`
	Access []byte   `json:"access,omitempty"`

	Generation uint32   `json:"generation,omitempty"` // subscriptions of new topics start after it
	Recoveries []uint64 `json:"recoveries,omitempty"` // their ids, oldest first
}

// New returns the state before the first command.
func New(g Genesis) *State {
	s := &State{
		nodes: g.Nodes, access: Access{Table: slices.Clip(g.Access)}, spent: g.Spent, generation: g.Generation,
		byName: map[string]*Topic{}, byID: map[uint64]*Topic{}, tally: newTally(),
		tombstones: recent[Tombstone]{limit: maxTombstones}, requests: recent[struct{}]{limit: maxRequests},
	}
	for i, node := range g.Nodes {
		s.group.Replicas = append(s.group.Replicas, Replica{ID: uint64(i) + 1, Node: node.ID})
	}
	for _, t := range g.Topics {
		s.put(t)
	}
	return s
}

// Group returns the replicas of the metadata group.
func (s *State) Group() Partition { return s.group }

// Voters splits the replicas of the metadata group into voters and learners, which have a copy but no vote. The voters
// are the first replicas, an odd number and at most MaxVoters. A node that is being removed never votes.
func (s *State) Voters() (voters, learners []Replica) {
	var removing []Replica
	for _, r := range s.group.Replicas {
		if s.nodes[s.nodeIndex(r.Node)].Removing {
			removing = append(removing, r)
		} else {
			voters = append(voters, r)
		}
	}
	n := odd(min(len(voters), MaxVoters))
	return voters[:n:n], append(voters[n:], removing...)
}

// odd returns the largest odd number up to n. An even number of voters survives no more failures than one fewer.
func odd(n int) int { return n - (n+1)%2 }

// Nodes returns the members in the order in which they joined.
func (s *State) Nodes() []Node { return s.nodes }

// Topic returns the topic with a name, or nil.
func (s *State) Topic(name string) *Topic { return s.byName[name] }

// TopicByID returns the topic with an id, or nil.
func (s *State) TopicByID(id uint64) *Topic { return s.byID[id] }

// Topics returns all topics, sorted by name.
func (s *State) Topics() []*Topic {
	return slices.SortedFunc(maps.Values(s.byID), func(a, b *Topic) int { return cmp.Compare(a.Name, b.Name) })
}

// Deleted returns the tombstone of a topic.
func (s *State) Deleted(id uint64) (Tombstone, bool) { return s.tombstones.get(id) }

// Access returns the table of users and rules.
func (s *State) Access() Access { return s.access }

// Applied reports whether a recent proposal has taken effect.
func (s *State) Applied(request uint64) bool {
	_, ok := s.requests.get(request)
	return ok
}

// Superseded reports whether the client has since sent a later attempt of the same request. The earlier attempt must
// then not take effect.
func (s *State) Superseded(a binding.Attempt) bool { return s.repeats.Supersedes(a) }

// Change is the effect of a command.
type Change struct {
	Topics  []*Topic // created or changed
	Deleted *Topic
	Access  *Access
	Nodes   []Node

	spent   uint32
	group   *Partition
	removed NodeID
	logins  *[]Login
	roster  *SetRoster

	abandoned  uint64
	accessEdit []byte // to append to Access.Table
}

// Check returns the error that Apply would return, and changes nothing.
func (s *State) Check(c *Command) error {
	_, err := s.plan(c)
	return err
}

// Apply applies a command. A refused command changes nothing.
//
// Errors: *protocol.Error.
func (s *State) Apply(c *Command) (Change, error) {
	change, err := s.plan(c)
	if err != nil {
		return Change{}, err
	}
	if c.Request != 0 {
		s.requests.add(c.Request, struct{}{})
	}
	s.repeats.Add(c.Supersede)
	for _, t := range change.Topics {
		s.put(t)
	}
	switch {
	case change.Deleted != nil:
		t := change.Deleted
		s.tally.remove(t)
		// A later topic starts above the deleted one's owner epochs and queue generations, so that none is used twice.
		s.spent, s.generation = max(s.spent, change.spent), max(s.generation, t.Generation)
		delete(s.byName, t.Name)
		delete(s.byID, t.ID)
		s.tombstones.add(t.ID, Tombstone{Name: t.Name, ID: t.ID})
	case change.abandoned != 0:
		// The tombstone keeps the abandoned restore from still creating its topic.
		s.tombstones.add(change.abandoned, Tombstone{ID: change.abandoned})
	case change.Access != nil:
		change.Access.Table = append(change.Access.Table, change.accessEdit...) // earlier values end before the new bytes
		s.access = *change.Access
	case change.roster != nil:
		s.rosters.Set(change.roster)
	case change.logins != nil:
		s.logins = *change.logins
	case change.Nodes != nil:
		s.nodes = change.Nodes
	}
	if change.group != nil {
		s.group = *change.group
	}
	if change.removed != 0 {
		s.removed = append(slices.Clip(s.removed[max(0, len(s.removed)+1-MaxRemoved):]), change.removed)
	}
	return change, nil
}

// put stores a new version of a topic, and updates the counts of replicas for each node.
func (s *State) put(t *Topic) {
	if old := s.byID[t.ID]; old != nil {
		s.tally.remove(old)
	}
	s.tally.add(t)
	s.byName[t.Name], s.byID[t.ID] = t, t
}

// plan validates a command and computes its effect, without changing the state. A proposal that was already applied has
// no effect, nor has a Supersede, which Apply only records. An attempt that its client has since repeated is refused.
func (s *State) plan(c *Command) (Change, error) {
	switch {
	case s.Applied(c.Request), c.Supersede.Request != 0:
		return Change{}, nil
	case s.Superseded(c.Attempt):
		return Change{}, binding.ErrSuperseded
	// Commands about topics.
	case c.CreateTopic != nil:
		return s.createTopic(c.CreateTopic)
	case c.AlterTopic != nil:
		return s.edit(c.AlterTopic.ID, func(t *Topic) error { return s.alterTopic(t, c.AlterTopic) })
	case c.AbandonRestore != 0:
		return s.abandonRestore(c.AbandonRestore), nil
	case c.MarkTopic != nil:
		return s.markTopic(c.MarkTopic.ID)
	case c.DeleteTopic != nil:
		t := s.byID[c.DeleteTopic.ID]
		if t == nil {
			return Change{}, unknownTopic(c.DeleteTopic.ID)
		}
		return Change{Deleted: t, spent: max(t.Epochs, c.DeleteTopic.Spent)}, nil
	case c.AddOrigins != nil:
		return s.edit(c.AddOrigins.Topic, c.AddOrigins.apply)
	// Commands about a topic's queues and schema.
	case c.CreateSubscription != nil:
		return s.edit(c.CreateSubscription.Topic, c.CreateSubscription.apply)
	case c.AlterSubscription != nil:
		return s.edit(c.AlterSubscription.Topic, c.AlterSubscription.apply)
	case c.PauseSubscription != nil:
		return s.edit(c.PauseSubscription.Topic, c.PauseSubscription.apply)
	case c.ConfirmFilter != nil:
		return s.edit(c.ConfirmFilter.Topic, func(t *Topic) error { return t.confirmFilter(c.ConfirmFilter) })
	case c.SetSchema != nil:
		return s.edit(c.SetSchema.Topic, func(t *Topic) error { return s.setSchema(t, c.SetSchema.Version) })
	case c.LabelSubscription != nil:
		return s.edit(c.LabelSubscription.Topic, func(t *Topic) error { return t.label(c.LabelSubscription) })
	case c.DeleteSubscription != nil:
		return s.edit(c.DeleteSubscription.Topic, c.DeleteSubscription.apply)
	// Commands about access, groups and logins.
	case c.SetAccess != nil:
		return s.changeAccess(c.SetAccess.Version, slices.Clip(c.SetAccess.Table), nil)
	case c.EditAccess != nil:
		return s.changeAccess(c.EditAccess.Version, s.access.Table, c.EditAccess.Table)
	case c.SetRoster != nil:
		return Change{roster: c.SetRoster}, s.rosters.Check(c.SetRoster)
	case c.AddLogin != nil:
		return s.addLogin(c.AddLogin)
	case c.RemoveLogin != "":
		return s.removeLogin(c.RemoveLogin), nil
	// Commands about nodes and the placement of replicas.
	case c.PutNode != nil:
		i := s.nodeIndex(c.PutNode.ID)
		if i < 0 {
			return Change{}, refuse(protocol.BadRequest, "node %s is not a member", c.PutNode.ID)
		}
		nodes := slices.Clone(s.nodes)
		nodes[i] = *c.PutNode
		nodes[i].Removing = s.nodes[i].Removing // updating a node's details must not start or cancel its removal
		return Change{Nodes: nodes}, nil
	case c.AddNode != nil:
		return s.addNode(c.AddNode)
	case c.RemoveNode != nil:
		return s.removeNode(c.RemoveNode)
	case c.ForgetNode != nil:
		return s.forgetNode(c.ForgetNode.ID)
	case len(c.Reassign) > 0:
		return s.reassign(c.Reassign)
	case len(c.FinishMoves) > 0:
		return s.finishMoves(c.FinishMoves), nil
	}
	return Change{}, refuse(protocol.BadRequest, "empty metadata command")
}

// changeAccess returns the change that makes table, followed by edit, the table of users and rules. It is refused
// unless the table is still at the version on which the change was based, so that concurrent changes do not overwrite
// each other.
func (s *State) changeAccess(version uint64, table, edit []byte) (Change, error) {
	if version != s.access.Version {
		return Change{}, refuse(protocol.Fenced, "users and rules were changed at the same time through another node")
	}
	return Change{Access: &Access{Version: version + 1, Table: table}, accessEdit: edit}, nil
}

// addNode makes a node a member. It takes over the replicas of the node that it replaces, or else gets one of the
// metadata group and those that the command adds. Adding a member again changes nothing.
func (s *State) addNode(c *AddNode) (Change, error) {
	switch {
	case s.nodeIndex(c.Node.ID) >= 0:
		return Change{}, nil
	case c.Node.ID == 0 || c.Node.Removing:
		return Change{}, refuse(protocol.BadRequest, "node id 0, or a node that is being removed")
	case slices.Contains(s.removed, c.Node.ID):
		return Change{}, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("node %s was removed from the cluster", c.Node.ID), Hint: "join with an empty directory"}
	case len(s.nodes) >= MaxNodes:
		return Change{}, &protocol.Error{Code: protocol.Quota, Detail: "nodes of the cluster", Actual: MaxNodes + 1, Limit: MaxNodes, Setting: "nodes"}
	}
	d := s.draft()
	d.nodes = append(slices.Clone(s.nodes), c.Node)
	if s.replaces(c) {
		d.takeOver(c.Replaces)
		return d.change(), nil
	}
	d.edit(Group).add(c.Node.ID)
	change := d.change()
	byTopic := map[uint64][]Addition{}
	for _, a := range c.Added {
		byTopic[a.Topic] = append(byTopic[a.Topic], a)
	}
	for _, id := range slices.Sorted(maps.Keys(byTopic)) {
		edited, err := s.edit(id, func(t *Topic) error { return t.addReplicas(byTopic[id], change.Nodes) })
		if err != nil {
			return Change{}, err
		}
		change.Topics = append(change.Topics, edited.Topics...)
	}
	return change, nil
}

// replaces reports whether the node that c adds takes over from an existing member. It does not if that member is
// unknown, or if its removal has already started.
func (s *State) replaces(c *AddNode) bool {
	i := s.nodeIndex(c.Replaces)
	return i >= 0 && !s.nodes[i].Removing
}

func (s *State) nodeIndex(id NodeID) int {
	return slices.IndexFunc(s.nodes, func(n Node) bool { return n.ID == id })
}

func refuse(code protocol.Code, format string, args ...any) error {
	return &protocol.Error{Code: code, Detail: fmt.Sprintf(format, args...)}
}

// recent is a map that forgets its oldest entry beyond a limit.
type recent[V any] struct {
	limit  int
	order  []uint64
	values map[uint64]V
}

func (r *recent[V]) get(key uint64) (V, bool) {
	v, ok := r.values[key]
	return v, ok
}

// add remembers a value unless its key is known. At the limit, it forgets the oldest.
func (r *recent[V]) add(key uint64, v V) {
	if _, ok := r.values[key]; ok {
		return
	}
	if r.values == nil {
		r.values = map[uint64]V{}
	}
	if len(r.order) == r.limit {
		delete(r.values, r.order[0])
		r.order = r.order[1:]
	}
	r.order = append(r.order, key)
	r.values[key] = v
}
