package forward

import (
	"cmp"
	"errors"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/operation"
)

// bind executes BIND, which records what a destructive request would affect now; see package binding. It collects that
// scope from the nodes that will execute the request. The partitions of a node that does not know BIND get no limit.
func (q *request) bind() (Result, error) {
	var m binding.Request
	if err := m.Decode(q.Args); err != nil {
		return Result{}, err
	}
	if m.Opcode == protocol.OpCommit { // commits are frequent, and must not wait for the metadata group
		return q.local()
	}
	s, err := q.observe(&m)
	if errors.Is(err, protocol.UnknownOutcome) { // of a read: the request that follows has not been sent
		err = &protocol.Error{Code: protocol.NoQuorum, Detail: "a leader did not answer", Hint: "see millrace cluster status"}
	}
	if err == nil {
		err = q.awaitOnlyLeader(&m)
	}
	if err != nil {
		return Result{}, err
	}
	if len(s.Ends) > 0 {
		_ = q.session.policy().Retry(q.ctx, leadercall.ReadOnly, func() error { return q.addEnds(m, s) }) // the request reports the unknown ones
	}
	return result(&binding.Reply{Scope: s.String()}, 0)
}

// awaitOnlyLeader refuses to bind a request for one partition while that has no leader. A client that runs out of time
// has then sent nothing, and can report NO_QUORUM instead of UNKNOWN_OUTCOME.
func (q *request) awaitOnlyLeader(m *binding.Request) error {
	route := operation.Of(m.Opcode).Route
	if route != operation.OnePartition && route != operation.EachPartition {
		return nil
	}
	t, err := q.topic()
	if err != nil {
		return err
	}
	args := protocol.FieldsOf([]byte(m.Args))
	n := args.U32()
	if n == protocol.AllPartitions && t.Partitions == 1 {
		n = 0
	}
	return q.session.policy().Retry(q.ctx, leadercall.ReadOnly, func() error {
		if n < t.Partitions && q.cluster.Leader(t.ID, n) == 0 {
			return Leaderless(t, n)
		}
		return nil
	})
}

// observe returns the scope of a request, from the node that knows the version of what it names: the coordinator for a
// group, partition 0 for a schedule, and otherwise this node. The end offsets of other leaders are still missing.
func (q *request) observe(m *binding.Request) (*binding.Scope, error) {
	switch operation.Of(m.Opcode).Route {
	// These requests work without the metadata group, so they must not fail if it cannot be reached.
	case operation.FirstPartition, operation.OnePartition, operation.EachPartition:
		Refresh(q.ctx, q.cluster)
	default:
		if err := q.cluster.Sync(q.ctx); err != nil {
			return nil, err
		}
	}
	var reply Result
	var err error
	switch versioned := binding.Rules[m.Opcode].Version; {
	case m.Scope != "": // the request already has a scope, which only lacks end offsets
		return binding.Parse(m.Opcode, m.Scope)
	case versioned == binding.Group:
		reply, err = q.askCoordinator(leadercall.ReadOnly)
		// The coordinator's error does not say which partition has no leader, so look for one that does.
		if errors.Is(err, protocol.NoQuorum) {
			err = cmp.Or(RequireLeaders(q.cluster), err)
		}
	case versioned == binding.Schedule:
		reply, err = q.askLeader(0, q.Args, leadercall.ReadOnly)
	default:
		reply, err = q.local()
	}
	if err != nil {
		return nil, err
	}
	return binding.ParseReply(m.Opcode, reply.Payload)
}

// addEnds completes the scope of a BIND with the end offsets of the partitions that other nodes lead.
func (q *request) addEnds(m binding.Request, s *binding.Scope) error {
	t, err := q.topic()
	if err != nil {
		return err
	}
	var wanted []uint32
	for _, n := range m.Missing(s) {
		if n < t.Partitions && !q.givenUp(t.ID, n) {
			wanted = append(wanted, n)
		}
	}
	m.Scope = s.String()
	return EachLeader(q.cluster, t, wanted, func(node uint64, led []uint32) error {
		reply, err := q.ask(node, t, led, m.AppendTo(nil))
		if err != nil {
			return err
		}
		theirs, err := binding.ParseReply(m.Opcode, reply.Payload)
		if err != nil || len(theirs.Ends) != len(s.Ends) {
			return errMalformed
		}
		for _, n := range led {
			s.Ends[n] = theirs.Ends[n]
		}
		return nil
	})
}
