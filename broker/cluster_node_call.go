package broker

import (
	"context"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/partition/backlog"
	"github.com/millrace-mq/millrace/broker/partition/jobs"
	"github.com/millrace-mq/millrace/broker/partition/letters"
	"github.com/millrace-mq/millrace/broker/partition/log/logindex"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// leaderOp is what one broker asks of the broker that leads a partition.
type leaderOp string

const (
	opResolve       leaderOp = "resolve"        // the offset of Position
	opReconcile     leaderOp = "reconcile"      // commit the subscriptions of the metadata
	opIdle          leaderOp = "idle"           // how long subscription Generation has had no consumer
	opOwnerEpoch    leaderOp = "owner_epoch"    // before a deletion: the highest owner epoch of any group, and HoldTransactions
	opEnd           leaderOp = "end"            // the committed end offset
	opFindLetters   leaderOp = "find_letters"   // letters.Receiver.Find
	opAppendLetters leaderOp = "append_letters" // letters.Receiver.Append
	opLetterFate    leaderOp = "letter_fate"    // jobs.Finder.FindLetterFate
	opFlowHops      leaderOp = "flow_hops"      // jobs.Finder.FindHops
	opFindIDs       leaderOp = "find_ids"       // Topic.answerIDs

	opAppendOccurrences leaderOp = "append_occurrences" // recurring.Service.AppendOccurrences

	opTransact leaderOp = "transact" // transactions.Service.Transact; safe to repeat only with a session
	opAdmit    leaderOp = "admit"    // partition.AdmitsFrom
	opReceive  leaderOp = "receive"  // transactions.Service.Receive
	opRelease  leaderOp = "release"  // transactions.Service.Release

	opCoordinate         leaderOp = "coordinate"          // a txn.Call that can change its transactional ID
	opInspectCoordinator leaderOp = "inspect_coordinator" // one that only reads
	opHoldOffset         leaderOp = "hold_offset"         // commits.Groups.HoldOffset

	opLetterPage leaderOp = "letter_page" // letters.Receiver.FindPage
)

// repeat says whether a call may be sent again when its outcome is unknown.
func (o leaderOp) repeat() leadercall.Repeat {
	switch o {
	case opTransact, opCoordinate, opHoldOffset: // only the client knows whether the transaction can be repeated
		return leadercall.Once
	case opResolve, opIdle, opOwnerEpoch, opEnd, opFindLetters, opLetterFate, opFlowHops, opFindIDs, opAdmit,
		opInspectCoordinator, opLetterPage:
		return leadercall.ReadOnly
	}
	return leadercall.Repeatable
}

// leaderRequest travels as one line of JSON, followed by the frames.
type leaderRequest struct {
	Op leaderOp `json:"op"`

	// What the caller knows of the topic. A leader that knows less waits for the metadata first.
	Partitions int    `json:"partitions,omitempty"`
	Origins    int    `json:"origins,omitempty"`
	Generation uint32 `json:"generation,omitempty"`
	Sync       bool   `json:"sync,omitempty"` // opReconcile: wait for it in any case

	Confirm bool `json:"confirm,omitempty"` // opOwnerEpoch: a former leader must not answer that nothing is pending

	Position protocol.Position    `json:"position,omitzero"`
	Letters  letters.LetterQuery  `json:"letters,omitzero"`
	Page     letters.PageQuery    `json:"page,omitzero"`
	Death    jobs.Death           `json:"death,omitzero"`
	Output   protocol.Run         `json:"share,omitzero"`
	Source   backlog.OutputSource `json:"source,omitzero"`
	Groups   []uint64             `json:"groups,omitempty"` // opAdmit: redrives.GroupTickets
	Jobs     []jobwire.Link       `json:"jobs,omitempty"`
	IDs      idSearch             `json:"ids,omitzero"`
	frames   []byte
}

// leaderReply travels as JSON.
type leaderReply struct {
	Offset     uint64        `json:"offset,omitempty"`
	Idle       time.Duration `json:"idle,omitempty"`
	OwnerEpoch uint32        `json:"owner_epoch,omitempty"`
	Found      []uint64      `json:"found,omitempty"`
	Appended   bool          `json:"appended,omitempty"`
	Waiting    *txn.Target   `json:"waiting,omitempty"`
	Payload    []byte        `json:"payload,omitempty"`

	Fate jobs.LetterFate    `json:"fate,omitzero"`
	Page letters.Page       `json:"page,omitzero"`
	Hops []logindex.FlowHop `json:"hops,omitempty"`
	IDs  idSearchReply      `json:"ids,omitzero"`
}

// call has the leader of partition n serve r, and retries until ctx ends while there is no leader. A request that must
// not be repeated looks for a leader for only a second, because its client retries.
func (m *clusterNode) call(ctx context.Context, t *Topic, n uint32, r *leaderRequest) (reply leaderReply, err error) {
	policy := leadercall.Policy{GiveUp: func(error) error {
		return &protocol.Error{Code: protocol.NoQuorum, Hint: "see millrace cluster status",
			Detail: fmt.Sprintf("partition %d of topic %s has no leader that this node can reach", n, t.name)}
	}}
	repeat := r.Op.repeat()
	if repeat == leadercall.Once {
		policy = leadercall.Policy{Patience: time.Second}
	}
	via := func(ctx context.Context, to meta.PartitionID, _ protocol.Opcode, b []byte) ([]byte, error) {
		return m.cluster.Call(ctx, to, b)
	}
	err = policy.Retry(ctx, repeat, func() (err error) {
		reply, err = leadercall.Send[leaderReply](ctx, via, meta.PartitionID{Topic: t.id, Partition: n}, nodeop.Partition, r, r.frames)
		if repeat == leadercall.Once {
			return leadercall.Interrupted("the partition's leader did not answer", err)
		}
		return err
	})
	return reply, err
}

func (standalone) call(ctx context.Context, t *Topic, n uint32, r *leaderRequest) (leaderReply, error) {
	return t.serve(ctx, n, r)
}

// callAll sends r to the leaders of all partitions, within clusterTimeout. After an error, some replies are
// missing, and their zero values say nothing about their partitions.
func (m *clusterNode) callAll(ctx context.Context, t *Topic, r *leaderRequest) ([]leaderReply, error) {
	ctx, cancel := context.WithTimeout(ctx, clusterTimeout)
	defer cancel()
	parts := t.Partitions()
	replies := make([]leaderReply, len(parts))
	return replies, each(parts, func(p *Partition) (err error) {
		replies[p.number], err = m.call(ctx, t, p.number, r)
		return err
	})
}

// Serve answers another node's call for a partition that this node leads. If the caller knows newer metadata of the
// topic, this node catches up first.
func (m *clusterNode) Serve(ctx context.Context, id meta.PartitionID, request []byte) ([]byte, error) {
	return leadercall.Handler(func(ctx context.Context, r *leaderRequest, frames []byte) (reply leaderReply, err error) {
		t := m.topics.withID(id.Topic)
		if t == nil {
			return reply, clusterapi.ErrNotLeader
		}
		if mt := t.meta.Load(); len(mt.Partitions) < r.Partitions || len(mt.Origins) < r.Origins || mt.Generation < r.Generation {
			if err := m.sync(ctx); err != nil {
				return reply, err
			}
		}
		r.frames = frames
		return t.serve(ctx, id.Partition, r)
	})(ctx, request)
}

// serve executes a request for partition n on its leader. A standalone broker calls it directly, so both kinds of
// broker share this code.
func (t *Topic) serve(ctx context.Context, n uint32, r *leaderRequest) (reply leaderReply, err error) {
	p, err := t.Partition(n)
	if err != nil {
		return reply, err
	}
	switch r.Op {
	case opResolve:
		if _, err = p.PartLog().ReadBarrier(ctx); err == nil {
			reply.Offset, err = p.Reader().Stretch(false).Resolve(r.Position)
		}
	case opReconcile:
		// With Sync, the metadata is brought up to date, but only now that this node is known to lead p. If its term began
		// after the sync, the metadata could be older than its log.
		if r.Sync {
			if err := t.broker.catalog.sync(ctx); err != nil {
				return reply, err
			}
		}
		t.subs.mu.Lock()
		err = p.reconcile(r.Sync)
		t.subs.mu.Unlock()
		if err == nil {
			err = p.PartLog().Barrier(ctx)
		}
	case opIdle:
		reply.Idle = p.idleFor(r.Generation)
	case opOwnerEpoch:
		// The topic is about to be deleted. Waiting names a target that still lacks messages of a decided transaction.
		if reply.Waiting = p.holdTransactions(ctx); reply.Waiting == nil && r.Confirm {
			// Only the leadership needs confirming. A read barrier does that, and followers with full disks then do not
			// prevent a deletion.
			_, err = p.PartLog().ReadBarrier(ctx)
		}
		reply.OwnerEpoch = p.Groups().Spent()
	case opTransact, opAdmit, opReceive, opRelease:
		err = p.serveTransaction(ctx, r)
	case opCoordinate, opInspectCoordinator:
		reply.Payload, err = p.coordinate(ctx, r.frames)
	case opHoldOffset:
		err = p.holdOffset(ctx, r.frames)
	case opAppendOccurrences:
		err = p.Cron().AppendOccurrences(ctx, r.frames)
	case opEnd:
		reply.Offset = p.PartLog().Visible().Offset
	case opFindLetters:
		reply.Found, err = p.LetterReceiver().Find(ctx, &r.Letters)
	case opLetterPage:
		reply.Page, err = p.LetterReceiver().FindPage(ctx, &r.Page)
	case opLetterFate:
		reply.Fate, err = p.Jobs().FindLetterFate(ctx, r.Death)
	case opFlowHops:
		reply.Hops, err = p.Jobs().FindHops(ctx, r.Jobs)
	case opFindIDs:
		reply.IDs, err = t.answerIDs(ctx, n, r)
	case opAppendLetters:
		// The sender chose this partition from its count of partitions. If the topic has grown since, a later leader of the
		// source may have chosen another one, so the letters are refused.
		if len(t.Partitions()) != r.Partitions {
			return reply, &protocol.Error{Code: protocol.Fenced, Detail: "topic " + t.name + " has gained partitions"}
		}
		reply.Appended, err = p.LetterReceiver().Append(ctx, &r.Letters, r.frames)
	default:
		err = &protocol.Error{Code: protocol.Unsupported, Detail: fmt.Sprintf("request %q to a partition's leader", r.Op)}
	}
	return reply, err
}

const (
	// endTimeout bounds the first request of a batch of dead letters. One goroutine dead-letters for all partitions,
	// so it must not wait long for a target without a leader.
	endTimeout = time.Second
	// letterTimeout bounds a search or an append of dead letters, which may read a long range of the target.
	letterTimeout = time.Minute
)

// clusterLetters is a dead-letter topic whose partitions are reached through their leaders.
type clusterLetters struct {
	topic *Topic
	meta  *meta.Topic // fixes the number of partitions for one attempt
	from  *meta.Topic // the source of the letters
}

func (l clusterLetters) ID() uint64      { return l.topic.id }
func (l clusterLetters) Partitions() int { return len(l.meta.Partitions) }

// call sends r to the leader of partition n. It adds what this node knows of the topic, so that a leader with older
// metadata catches up, and whether the source partition was restored from a backup.
func (l clusterLetters) call(ctx context.Context, timeout time.Duration, n uint32, r leaderRequest) (leaderReply, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	r.Partitions, r.Origins = len(l.meta.Partitions), len(l.meta.Origins)
	source := &l.from.Partitions[r.Letters.Source.Partition]
	r.Letters.Restored, r.Letters.RestoredEnd = source.Restored, source.RestoredEnd
	return l.topic.broker.catalog.call(ctx, l.topic, n, &r)
}

// End asks the leader of partition n of the dead-letter topic for its committed end. The answer is remembered, because
// letterMark needs such an offset without waiting for another node.
func (l clusterLetters) End(ctx context.Context, n uint32) (uint64, error) {
	reply, err := l.call(ctx, endTimeout, n, leaderRequest{Op: opEnd})
	if err == nil {
		l.topic.letterEnds.Store(n, reply.Offset)
	}
	return reply.Offset, err
}

// Find asks the leader of partition n which of the dead letters in q it has already stored, so that they are not
// written twice.
func (l clusterLetters) Find(ctx context.Context, n uint32, q *letters.LetterQuery) ([]uint64, error) {
	reply, err := l.call(ctx, letterTimeout, n, leaderRequest{Op: opFindLetters, Letters: *q})
	return reply.Found, err
}

// Append has the leader of partition n store the dead letters in frames, and reports whether it did.
func (l clusterLetters) Append(ctx context.Context, n uint32, q *letters.LetterQuery, frames []byte) (bool, error) {
	reply, err := l.call(ctx, letterTimeout, n, leaderRequest{Op: opAppendLetters, Letters: *q, frames: frames})
	return reply.Appended, err
}
