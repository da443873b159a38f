package forward

import (
	"context"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/rpc"
)

// reroutingTimeout bounds the wait for the leaders' answers about keys and message IDs.
const reroutingTimeout = 2 * Patience

// alterGrowsWithIDs is in the flags of every TOPIC_ALTER between nodes. Without it, a node of 0.10.0 refuses to add
// partitions to a topic that remembers message IDs.
const alterGrowsWithIDs uint16 = 1

// topicAlter executes TOPIC_ALTER.
func (q *request) topicAlter() (Result, error) {
	if err := q.checkAlter(); err != nil {
		return Result{}, err
	}
	return q.topicChange()
}

// rehearse executes REHEARSE. This node answers first, because that checks the caller's rights.
func (q *request) rehearse() (Result, error) {
	var m rpc.Rehearsal
	if err := m.Decode(q.Args); err != nil {
		return Result{}, err
	}
	Refresh(q.ctx, q.cluster)
	result, err := q.local()
	if err != nil || m.Request.Opcode != protocol.OpTopicAlter || m.Request.Args == "" {
		return result, err
	}
	alter := q.as(protocol.OpTopicAlter, []byte(m.Request.Args))
	alter.Flags = m.Request.Flags
	return result, alter.checkAlter()
}

// checkAlter changes nothing. More partitions or another key_hash send keys and message IDs to other partitions, so it
// asks the leaders whether a TOPIC_ALTER does harm.
func (q *request) checkAlter() error {
	var changes protocol.TopicSettings
	if err := changes.Decode(q.Args); err != nil {
		return err
	}
	partitions, _ := changes.Get(protocol.SettingPartitions)
	_, setsHash := changes.Get(protocol.SettingKeyHash)
	window, setsWindow := changes.Get(protocol.SettingIDWindow)
	t, err := q.topic()
	if reroutes := err == nil && (partitions > uint64(t.Partitions) || setsHash); !reroutes {
		return nil
	}
	Refresh(q.ctx, q.cluster) // a queue may just have been created through another node
	dependsOnKeys := q.options.DependsOnKeys != nil && q.options.DependsOnKeys(t.Name, changes)
	keepsIDs := !setsWindow || window != 0
	return q.checkRerouting(t, dependsOnKeys, keepsIDs)
}

// checkRerouting asks the leader of every partition whether the topic may send keys to other partitions, and returns
// nil if all agree. A partition that does not answer counts as a refusal if the topic depends on keys or keeps
// message IDs.
func (q request) checkRerouting(t Topic, dependsOnKeys, keepsIDs bool) error {
	ctx, cancel := context.WithTimeout(q.ctx, reroutingTimeout)
	defer cancel()
	q.ctx, q.Flags = ctx, q.Flags|alterGrowsWithIDs
	err := Policy(q.cluster).Retry(ctx, leadercall.ReadOnly, func() error {
		return EachLeader(q.cluster, t, t.All(), func(node uint64, led []uint32) error {
			_, err := q.ask(node, t, led, q.Args)
			return err
		})
	})
	unanswered := leadercall.Unanswered(err) || err != nil && ctx.Err() != nil
	if unanswered && dependsOnKeys {
		return &protocol.Error{Code: protocol.BadRequest, Setting: "partitions", Hint: "try again when it has a leader",
			Detail: "topic " + t.Name + " cannot gain partitions or change key_hash while one with the earlier messages of its keys does not answer: " + protocol.AsError(err).Detail}
	}
	if unanswered && !keepsIDs {
		return nil
	}
	if unanswered {
		return &protocol.Error{Code: protocol.BadRequest, Setting: "id_window",
			Detail: "topic " + t.Name + " cannot gain partitions or change key_hash while one that may remember message IDs does not answer: " + protocol.AsError(err).Detail,
			Hint:   "try again when it has a leader; or accept duplicates by setting id_window=0 in the same request, and restore it afterwards"}
	}
	return err
}
