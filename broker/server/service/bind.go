package service

import (
	"errors"
	"fmt"
	"hash/fnv"
	"math"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/code"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// A client that may have to repeat a destructive request first sends BIND, which returns the request's scope: the
// topic, the version of the queue, schema, schedule or group, and the log ends as they are now. The request then
// carries that scope, so that a late attempt cannot affect anything newer. See package binding.

// concurrentEnds is how many partitions of one BIND confirm their leadership at a time.
const concurrentEnds = 32

// BIND adds what this node knows to the scope. The adapter has authorized the described request, and sets the handle.
var _ = serve(protocol.OpBind, func(c *call, m *binding.Request) (Reply, error) {
	s, err := binding.Parse(m.Opcode, m.Scope)
	if err == nil && s == nil {
		s, err = c.currentScope(m)
	}
	if err != nil {
		return nil, Interrupted(c.ctx, err)
	}
	_ = concurrent.Errors(m.Missing(s), concurrentEnds, func(n uint32) error {
		p, err := c.partition(n)
		if err == nil {
			s.Ends[n], err = p.End(c.ctx)
		}
		return err
	}) // the end stays unknown, and the request itself reports the partition's failure
	return &binding.Reply{Scope: s.String()}, nil
})

// currentScope returns what a request would apply to now: the ID of its topic, and the version of the queue, schema,
// schedule or group that it names. If the request needs the ends of the partitions, they are left for the caller to fill in.
func (c *call) currentScope(m *binding.Request) (s *binding.Scope, err error) {
	s = &binding.Scope{Opcode: m.Opcode, Topic: binding.Any, Version: binding.Any}
	if m.Opcode == protocol.OpGroupDelete { // its key is a group, not a topic
		s.Version, err = c.groupVersion(c.key, "")
		return s, err
	}
	t, err := c.topic()
	// The request may create the topic too, so it is bound to none.
	if createsQueue(m) && errors.Is(err, code.ErrUnknownTopic) {
		return s, nil
	}
	if err != nil {
		return nil, err
	}
	s.Topic = t.ID()
	if binding.Rules[m.Opcode].Ends {
		s.Ends = make([]binding.End, len(t.Partitions()))
	}
	s.Version, err = c.currentVersion(m, t)
	return s, err
}

// createsQueue reports whether a request creates its queue and topic if they are missing. Other clients may create them
// at the same time, so such a request is not bound to their absence.
func createsQueue(m *binding.Request) bool { return m.Opcode == protocol.OpSubscriptionCreate }

// currentVersion returns the version of what a request names in topic t, or binding.Any if it is not bound to one.
func (c *call) currentVersion(m *binding.Request, t *broker.Topic) (uint64, error) {
	name := binding.Name(m.Opcode, []byte(m.Args))
	switch binding.Rules[m.Opcode].Version {
	case binding.Queue:
		generation := c.Broker.Generation(t.ID(), name)
		if missing := generation == 0; missing && createsQueue(m) {
			return binding.Any, nil
		}
		return uint64(generation), nil
	case binding.Schema:
		history, _ := c.Broker.Schema(c.key)
		return history.Fingerprint(), nil
	case binding.Schedule:
		schedules, err := schedulesOf(t)
		if err != nil {
			return binding.Any, err
		}
		return schedules.Version(c.ctx, name)
	case binding.Group:
		return c.groupVersion(name, c.key)
	}
	return binding.Any, nil
}

// CheckScope refuses a request whose topic or queue was created again, before it is passed to a node that may be too
// old to check that. Each change is checked again where it is made.
func (s *Service) CheckScope(r Request, scope *binding.Scope) error {
	if scope.Topic == binding.Any {
		return nil
	}
	t, err := s.Broker.Topic(string(r.Key))
	if err == nil {
		err = scope.CheckTopic(t.Name(), t.ID())
	}
	if err != nil || binding.Rules[r.Opcode].Version != binding.Queue {
		return err
	}
	name := binding.Name(r.Opcode, r.Args)
	return scope.CheckVersion(name, uint64(s.Broker.Generation(t.ID(), name)))
}

// groupVersion returns a hash of a group's committed offsets, or 0 if it has none. A deletion is bound to this hash, so
// that it is refused if the group has committed since. only restricts it to one topic; if it is empty, all topics
// count.
func (c *call) groupVersion(group, only string) (version uint64, err error) {
	hash, next := fnv.New64a(), protocol.GroupDescribe{Member: math.MaxUint64}
	describe := c.Groups.Describe
	if only == "" { // offsets that are only unavailable must not look like a change later
		describe = c.Groups.DescribeComplete
	}
	for more := true; more; {
		page, err := describe(group, &next, func(topic string) bool { return only == "" || topic == only })
		if err != nil {
			return 0, err
		}
		for _, p := range page.Partitions {
			if p.Committed != protocol.NoStop {
				fmt.Fprintln(hash, c.Broker.LocalTopic(p.Topic).ID, p.Partition, p.Committed)
				version = hash.Sum64()
			}
			next.Topic, next.Partition = p.Topic, p.Partition+1
		}
		more = page.More
	}
	return version, nil
}

// checkGroup refuses to delete a group's offsets, in the topic only or in all if that is empty, if they have changed
// since the request was bound. A request without a scope is not checked. If the group has members, the error says that
// instead, because it is the real obstacle.
func (c *call) checkGroup(group, only string) error {
	scope := binding.From(c.ctx)
	if scope == nil {
		return nil
	}
	version, err := c.groupVersion(group, only)
	if err != nil {
		return err
	}
	changed := scope.CheckVersion(group, version)
	if changed == nil {
		return nil
	}
	// The offsets of a running group change all the time, and callers expect EXISTS for it.
	if info, err := c.Groups.Describe(group, &protocol.GroupDescribe{Limit: 1}, nil); err == nil && len(info.Members) > 0 {
		return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q has members", group), Actual: uint64(info.Summary.Members),
			Hint: "stop them, or wait until their sessions expire"}
	}
	return changed
}

// limitSeek keeps a SEEK that carries a scope from skipping messages that were published after the request was issued.
// It previews where each position leads now, and replaces it with that offset, capped by the scope's limit. An offset
// at or before the partition's start becomes protocol.Start, since retention may pass it meanwhile.
func (c *call) limitSeek(t *broker.Topic, m *protocol.Seek) error {
	scope := binding.From(c.ctx)
	if scope == nil {
		return nil
	}
	resolved, err := c.Groups.Seek(c.ctx, t, m.Group, m.Items, true)
	if err != nil {
		return err
	}
	toStart := make([]protocol.OffsetsItem, len(m.Items))
	for i, it := range m.Items {
		toStart[i] = protocol.OffsetsItem{Partition: it.Partition, Position: protocol.Start}
	}
	starts, err := c.Groups.Seek(c.ctx, t, m.Group, toStart, true)
	if err != nil {
		return err
	}
	for i := range m.Items {
		it := &m.Items[i]
		end, err := scope.End(it.Partition)
		if err != nil {
			return err
		}
		offset := min(resolved[i].After, end.Limit(it.Position))
		it.Position = protocol.At(offset)
		if offset <= starts[i].After { // retention may have passed it
			it.Position = protocol.Start
		}
	}
	return nil
}
