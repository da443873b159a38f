package forward

import (
	"cmp"
	"context"
	"encoding/binary"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Local executes a request on this node alone, which counts only the partitions it leads.
type Local func() (Result, error)

// request is one client request while the router executes it.
type request struct {
	*Router
	Execution
	session *Session
	ctx     context.Context
	local   Local
	partial bool // gather leaves out the partitions that are given up
}

// merges implements the operations whose row says operation.Merged.
var merges = map[protocol.Opcode]func(*request) (Result, error){
	protocol.OpBind:               (*request).bind,
	protocol.OpRehearse:           (*request).rehearse,
	protocol.OpTopicCreate:        (*request).topicChange,
	protocol.OpTopicAlter:         (*request).topicAlter,
	protocol.OpTopicDescribe:      (*request).topicDescribe,
	protocol.OpTopicList:          (*request).topicList,
	protocol.OpTopicBacklog:       (*request).topicBacklog,
	protocol.OpSchemaGet:          (*request).schemaGet,
	protocol.OpOffsets:            (*request).offsets,
	protocol.OpCommitted:          (*request).committed,
	protocol.OpSubscriptionCreate: (*request).subscriptionCreate,
	protocol.OpSubscriptionShow:   (*request).subscriptionShow,
	protocol.OpSubscriptionList:   (*request).subscriptionList,
	protocol.OpQueueOutcomes:      partially(protocol.OpQueueOutcomes, (*request).queueOutcomes),

	protocol.OpUnavailable:             (*request).unavailable,
	protocol.OpSubscriptionShowPartial: partially(protocol.OpSubscriptionShow, (*request).subscriptionShow),
	protocol.OpSubscriptionListPartial: partially(protocol.OpSubscriptionList, (*request).subscriptionList),
}

// Routes reports whether a request must go through Execute.
func Routes(op protocol.Opcode) bool { return operation.Of(op).Route >= operation.Refreshed }

// Execute runs an authorized request with well-formed arguments on the nodes it concerns and merges their replies.
//
// Errors: the request's own; NO_QUORUM after Patience without a leader; UNKNOWN_OUTCOME if a leader went down during
// a write, and it is not safe to repeat or no other leader confirmed it within Patience.
func (s *Session) Execute(ctx context.Context, e Execution, local Local) (Result, error) {
	q := &request{Router: s.router, Execution: e, session: s, ctx: ctx, local: local}
	row, repeat := operation.Of(e.Opcode), leadercall.Once
	// A late change of a schedule could undo a newer one. A client that numbers its attempts repeats it safely.
	clientRepeats := e.Attempt.Request != 0 && row.Route == operation.FirstPartition
	if !rpc.HasEffect(e.Opcode, e.Flags, e.Args) {
		repeat = leadercall.ReadOnly
	} else if row.Repeatable(e.Flags) && !clientRepeats {
		repeat = leadercall.Repeatable
	}
	switch row.Route {
	case operation.Refreshed:
		Refresh(ctx, q.cluster)
		return local()
	case operation.Coordinator:
		return q.askCoordinator(repeat)
	case operation.FirstPartition:
		return q.askLeader(0, q.Args, repeat)
	case operation.OnePartition:
		return q.askLeader(binary.BigEndian.Uint32(q.Args), q.Args, repeat)
	case operation.EachPartition:
		return q.eachPartition(binary.BigEndian.Uint32(q.Args), repeat)
	}
	return merges[e.Opcode](q)
}

// topic looks up the topic that the request names. If one of the given partitions is not in it, the topic may have just
// grown, so the metadata is refreshed and asked again. A request that BIND has tied to an earlier topic of that name is
// refused.
func (q *request) topic(partitions ...uint32) (Topic, error) {
	t, err := q.options.Topic(string(q.Key))
	if err == nil && len(partitions) > 0 && slices.Max(partitions) >= t.Partitions {
		Refresh(q.ctx, q.cluster)
		t, err = q.options.Topic(string(q.Key))
	}
	if err == nil {
		err = binding.From(q.ctx).CheckTopic(t.Name, t.ID)
	}
	return t, err
}

// ask has node execute the request with args in place of its own arguments. The node answers NOT_LEADER unless it leads
// those partitions of t.
func (q *request) ask(node uint64, t Topic, partitions []uint32, args []byte) (Result, error) {
	e := q.Execution
	e.Topic, e.Partitions, e.Args = t.ID, partitions, args
	return q.execute(q.ctx, node, e)
}

// askLeader executes the request on the leader of one partition. For a partition that does not exist, this node
// gives the refusal.
func (q *request) askLeader(partition uint32, args []byte, repeat leadercall.Repeat) (result Result, err error) {
	err = q.session.policy().Retry(q.ctx, repeat, func() error {
		t, err := q.topic(partition)
		if err != nil {
			return err
		}
		if partition >= t.Partitions {
			result, err = q.local()
			return err
		}
		return EachLeader(q.cluster, t, []uint32{partition}, func(node uint64, partitions []uint32) (err error) {
			result, err = q.ask(node, t, partitions, args)
			return err
		})
	})
	return result, err
}

// decoder is a pointer to a message of type T.
type decoder[T any] interface {
	*T
	Decode([]byte) error
}

// askCoordinator executes the request on the metadata leader, which coordinates all groups.
func (q *request) askCoordinator(repeat leadercall.Repeat) (result Result, err error) {
	q.Coordinator = true
	err = q.session.policy().Retry(q.ctx, repeat, func() (err error) {
		node := q.cluster.MetaLeader()
		if node == 0 {
			return errNoCoordinator
		}
		result, err = q.execute(q.ctx, node, q.Execution)
		return err
	})
	return result, err
}

// leaderReply is one leader's reply for its partitions.
type leaderReply[T any] struct {
	partitions []uint32
	reply      T
}

// gather executes a read on the leaders of some partitions (none = all), with arguments made for each. After a change
// of leader it starts over, so that no partition is counted twice. Partitions that do not exist are left out. With
// an error it returns the replies of the last attempt.
func gather[T any, P decoder[T]](q *request, partitions []uint32, args func(partitions []uint32) []byte) (replies []leaderReply[T], err error) {
	err = q.session.policy().Retry(q.ctx, leadercall.ReadOnly, func() error {
		replies = nil
		t, err := q.topic(partitions...)
		if err != nil {
			return err
		}
		existing := slices.DeleteFunc(t.All(), func(n uint32) bool { return len(partitions) > 0 && !slices.Contains(partitions, n) })
		if q.partial {
			existing = slices.DeleteFunc(existing, func(n uint32) bool { return q.givenUp(t.ID, n) })
		}
		var mu sync.Mutex
		return EachLeader(q.cluster, t, existing, func(node uint64, led []uint32) error {
			s := leaderReply[T]{partitions: led}
			result, err := q.ask(node, t, led, args(led))
			if err == nil {
				err = P(&s.reply).Decode(result.Payload)
			}
			if err == nil {
				mu.Lock()
				replies = append(replies, s)
				mu.Unlock()
			}
			return err
		})
	})
	return replies, err
}

// sameArgs gives every leader the request's own arguments.
func (q *request) sameArgs([]uint32) []byte { return q.Args }

// result encodes a merged reply.
func result(m interface{ AppendTo([]byte) []byte }, items int) (Result, error) {
	return Result{m.AppendTo(nil), items}, nil
}

// offsets executes OFFSETS: it sends each leader the items of its partitions, and puts the answers back in the order of
// the request.
func (q *request) offsets() (Result, error) {
	var m protocol.Offsets
	if err := m.Decode(q.Args); err != nil || len(m.Items) == 0 {
		return q.local()
	}
	reply := protocol.OffsetsReply{Items: make([]protocol.PartitionOffsets, len(m.Items))}
	partitions := make([]uint32, len(m.Items))
	for i, it := range m.Items {
		partitions[i], reply.Items[i] = it.Partition, protocol.PartitionOffsets{Partition: it.Partition, Status: protocol.UnknownPartition}
	}
	replies, err := gather[protocol.OffsetsReply](q, partitions, func(led []uint32) []byte {
		items := slices.DeleteFunc(slices.Clone(m.Items), func(it protocol.OffsetsItem) bool { return !slices.Contains(led, it.Partition) })
		return (&protocol.Offsets{Items: items}).AppendTo(nil)
	})
	if err != nil {
		return Result{}, err
	}
	for _, s := range replies {
		// A leader answers in the order of the request, so its answers are matched to their places in one sweep.
		answers := s.reply.Items
		for i, n := range partitions {
			if len(answers) > 0 && answers[0].Partition == n {
				reply.Items[i], answers = answers[0], answers[1:]
			}
		}
	}
	return result(&reply, len(reply.Items))
}

// committed executes COMMITTED: it asks each leader for the group's offsets in its partitions, and returns them in the
// order of the request. A request without partitions means all.
func (q *request) committed() (Result, error) {
	var m protocol.Committed
	if err := m.Decode(q.Args); err != nil {
		return Result{}, err
	}
	replies, err := gather[protocol.CommittedReply](q, m.Partitions, func(led []uint32) []byte {
		return (&protocol.Committed{Group: m.Group, Partitions: led}).AppendTo(nil)
	})
	if err != nil {
		return Result{}, err
	}
	found := make(map[uint32]protocol.GroupStart)
	for _, s := range replies {
		for _, it := range s.reply.Items {
			found[it.Partition] = it
		}
	}
	if len(m.Partitions) == 0 {
		m.Partitions = Topic{Partitions: uint32(len(found))}.All()
	}
	var reply protocol.CommittedReply
	for _, n := range m.Partitions {
		it, ok := found[n]
		if !ok { // this node words the refusal of a partition that does not exist
			return q.ask(q.cluster.Self(), Topic{}, nil, (&protocol.Committed{Group: m.Group, Partitions: []uint32{n}}).AppendTo(nil))
		}
		reply.Items = append(reply.Items, it)
	}
	return result(&reply, len(reply.Items))
}

// eachPartition executes a cleanup request for one partition, or for each of them if partition is AllPartitions. The
// arguments begin with the partition number, which is replaced for each leader. With several partitions, one that fails
// gets its error code in its item of the reply, so that the others' results are not lost.
func (q *request) eachPartition(partition uint32, repeat leadercall.Repeat) (Result, error) {
	args := func(n uint32) []byte { return append(binary.BigEndian.AppendUint32(nil, n), q.Args[4:]...) }
	Refresh(q.ctx, q.cluster)
	t, err := q.topic()
	if err != nil {
		return Result{}, err
	}
	if partition != protocol.AllPartitions || t.Partitions == 1 {
		if partition == protocol.AllPartitions {
			partition = 0
		}
		return q.askLeader(partition, args(partition), repeat)
	}
	reply := protocol.CleanupReply{Items: make([]protocol.CleanupItem, t.Partitions)}
	err = Concurrently(t.All(), func(n uint32) error {
		var one protocol.CleanupReply
		result, err := q.askLeader(n, args(n), repeat)
		if err == nil && (one.Decode(result.Payload) != nil || len(one.Items) != 1) {
			err = errMalformed
		}
		switch e := protocol.AsError(err); {
		case e == nil:
			reply.Items[n] = one.Items[0]
		case e.Setting == "cleanup": // the topic is not compacted at all
			return err
		default:
			reply.Items[n] = protocol.CleanupItem{Partition: n, Status: e.Code}
		}
		return nil
	})
	if err != nil {
		return Result{}, err
	}
	return result(&reply, len(reply.Items))
}

// as returns a copy of the request with another opcode and arguments, for a handler that needs a second operation on
// the same topic. The flags and scope belong to the original opcode, so they are cleared.
func (q *request) as(op protocol.Opcode, args []byte) *request {
	other := *q
	other.Opcode, other.Flags, other.Args, other.Scope = op, 0, args, ""
	return &other
}

// topicDescribe executes TOPIC_DESCRIBE. A request for only the topic's identity needs no other node. Otherwise the
// leaders describe their partitions, and those that have long had no leader are not waited for.
func (q *request) topicDescribe() (Result, error) {
	Refresh(q.ctx, q.cluster)
	if q.Flags&protocol.DescribeIdentity != 0 {
		return q.local()
	}
	q.partial = true
	return q.topicChange()
}

// topicChange executes a request whose reply describes a topic, such as a creation or an alteration, on this node. This
// node knows only the partitions that it leads, so the state of the partitions is then collected from all leaders. A
// partition whose leader does not answer is shown as failed, and does not fail the request.
func (q *request) topicChange() (Result, error) {
	var info protocol.TopicInfo
	own, err := q.local()
	if err == nil {
		err = info.Decode(own.Payload)
	}
	if err != nil {
		return Result{}, err
	}
	for i := range info.Partitions {
		info.Partitions[i] = protocol.PartitionInfo{State: protocol.PartitionFailed}
	}
	info.Holds, info.Archived, info.ArchivedBytes = nil, 0, 0
	describe := q.as(protocol.OpTopicDescribe, nil)
	replies, _ := gather[protocol.TopicInfo](describe, nil, describe.sameArgs)
	for _, s := range replies {
		for _, n := range s.partitions {
			if int(n) < min(len(info.Partitions), len(s.reply.Partitions)) {
				info.Partitions[n] = s.reply.Partitions[n]
			}
		}
		info.Holds = append(info.Holds, s.reply.Holds...)
		info.Archived += s.reply.Archived
		info.ArchivedBytes += s.reply.ArchivedBytes
	}
	slices.SortStableFunc(info.Holds, func(a, b protocol.PartitionHold) int { return cmp.Compare(a.Partition, b.Partition) })
	info.Holds = info.Holds[:min(len(info.Holds), protocol.MaxHolds)]
	return result(&info, 0)
}

// topicList adds the sizes that other leaders report to this node's page. A partition that stays without a leader
// counts as empty, so that one failed topic does not hide the others. A node without a quorum refuses instead,
// because every topic would look empty.
func (q *request) topicList() (Result, error) {
	Refresh(q.ctx, q.cluster)
	var page protocol.TopicListReply
	err := q.session.policy().Retry(q.ctx, leadercall.ReadOnly, func() error {
		own, err := q.local()
		if err == nil {
			err = page.Decode(own.Payload)
		}
		if err != nil {
			return err
		}
		return q.addSizes(&page)
	})
	if err != nil && (!leadercall.Unanswered(err) || q.cluster.MetaLeader() == 0) {
		return Result{}, err
	}
	return result(&page, len(page.Items))
}

// addSizes completes a page of topics from this node, which has only the sizes of the partitions that it leads, by
// adding those of the other leaders. After an error the page lacks some.
func (q *request) addSizes(page *protocol.TopicListReply) (missing error) {
	byID := make(map[uint64]*protocol.TopicSummary)
	var nodes []uint64
	for i := range page.Items {
		t := &page.Items[i]
		byID[t.ID] = t
		for n := range t.Partitions {
			if q.givenUp(t.ID, n) {
				continue
			}
			if node := q.cluster.Leader(t.ID, n); node == 0 {
				missing = Leaderless(Topic{Name: t.Name}, n)
			} else if node != q.cluster.Self() && !slices.Contains(nodes, node) {
				nodes = append(nodes, node)
			}
		}
	}
	var mu sync.Mutex
	return cmp.Or(missing, Concurrently(nodes, func(node uint64) error {
		var other protocol.TopicListReply
		result, err := q.execute(q.ctx, node, q.Execution)
		if err == nil {
			err = other.Decode(result.Payload)
		}
		if err != nil {
			return err
		}
		mu.Lock()
		defer mu.Unlock()
		for _, it := range other.Items {
			if t := byID[it.ID]; t != nil {
				t.Bytes += it.Bytes
				t.Records += it.Records
			}
		}
		return nil
	}))
}

// addCounts adds another leader's account of the same subscription. Leaders do not name their consumers, and most
// consumers take every partition, so the largest number stands for all.
func addCounts(sum *protocol.SubscriptionInfo, other *protocol.SubscriptionInfo) {
	sum.Counts.Add(other.Counts)
	sum.Consumers = max(sum.Consumers, other.Consumers)
	sum.More = sum.More || other.More
	sum.Partitions = append(sum.Partitions, other.Partitions...)
}

// subscriptionShow executes SUBSCRIPTION_SHOW by adding up what each leader reports about the queue in its partitions.
func (q *request) subscriptionShow() (Result, error) {
	replies, err := gather[protocol.SubscriptionInfo](q, nil, q.sameArgs)
	if err != nil {
		return Result{}, err
	}
	if len(replies) == 0 {
		return q.local()
	}
	info := replies[0].reply
	for _, s := range replies[1:] {
		addCounts(&info, &s.reply)
	}
	slices.SortFunc(info.Partitions, func(a, b protocol.SubscriptionPartition) int { return cmp.Compare(a.Partition, b.Partition) })
	if len(info.Partitions) > protocol.MaxSubscriptionPartitions {
		info.More, info.Partitions = true, info.Partitions[:protocol.MaxSubscriptionPartitions]
	}
	return result(&info, 0)
}

// queueOutcomes executes QUEUE_OUTCOMES by adding up the answers of the topic's leaders.
func (q *request) queueOutcomes() (Result, error) {
	replies, err := gather[settingrules.OutcomesReply](q, nil, q.sameArgs)
	if err != nil {
		return Result{}, err
	}
	var total settingrules.OutcomesReply
	for _, s := range replies {
		for _, item := range s.reply.Items {
			total.Add(item)
		}
	}
	return result(&total, 0)
}

// subscriptionCreate creates a queue on this node. The reply describes only the partitions that this node leads, so it
// then asks all leaders for the whole picture.
func (q *request) subscriptionCreate() (Result, error) {
	var created protocol.SubscriptionInfo
	own, err := q.local()
	if err != nil || created.Decode(own.Payload) != nil {
		return own, err
	}
	name := protocol.SubscriptionName{Name: created.Spec.Name}
	if whole, err := q.as(protocol.OpSubscriptionShow, name.AppendTo(nil)).subscriptionShow(); err == nil {
		return whole, nil
	}
	return own, nil // the change was made, so the request must not fail
}

// subscriptionList executes SUBSCRIPTION_LIST. It takes the queues from the first leader's page, and adds the counts of
// the other leaders to them.
func (q *request) subscriptionList() (Result, error) {
	replies, err := gather[protocol.SubscriptionListReply](q, nil, q.sameArgs)
	if err != nil {
		return Result{}, err
	}
	if len(replies) == 0 {
		return q.local()
	}
	page := replies[0].reply
	for _, s := range replies[1:] {
		for _, other := range s.reply.Items {
			if i := slices.IndexFunc(page.Items, func(it protocol.SubscriptionInfo) bool { return it.Generation == other.Generation }); i >= 0 {
				addCounts(&page.Items[i], &other)
			}
		}
	}
	return result(&page, len(page.Items))
}
