package httpapi

import (
	"cmp"
	"errors"
	"slices"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/server/inproc"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

type queue struct {
	Topic      string             `json:"topic"`
	Name       string             `json:"name"`
	Kind       string             `json:"kind" enum:"group,subscriber"`
	Created    instant            `json:"created"`
	Consumers  uint32             `json:"consumers" doc:"Connected consumers, and receives that wait or whose messages are still leased."`
	Paused     bool               `json:"paused"`
	DeadLetter string             `json:"dead_letter" doc:"The dead-letter topic; - means none."`
	Match      string             `json:"match,omitzero" doc:"The filter, if the queue has one."`
	Counts     manage.QueueCounts `json:"counts"`
	Demand     *uint64            `json:"demand,omitzero" doc:"The jobs that are running or that more workers could start now: the number to scale workers by. Only when one queue is shown, and absent unless all partitions were measured."`
	Held       uint64             `json:"behind_transaction,omitzero" doc:"Jobs in and behind open transactions, which the counts leave out. A list has it only with activity=true."`
	Filtered   uint64             `json:"filtered,omitzero" doc:"In a list with activity=true: the messages that the queue's filter kept out."`
	Settings   map[string]string  `json:"settings"`
	Partitions []queuePartition   `json:"partitions,omitzero" doc:"Absent in lists."`
	Activity   *activity.Figures  `json:"activity,omitzero" doc:"In a list with activity=true."`
	Warning    string             `json:"warning,omitzero" doc:"After a creation or change: a setting was rounded or is probably a mistake, or a newer revision is in force."`
	Kept       []string           `json:"kept,omitzero" doc:"After a creation or change: what the request did not name and is not at its default, as NAME=VALUE."`
	binaryName
	omissions
}

type queuePartition struct {
	Partition uint32             `json:"partition"`
	Consumers uint32             `json:"consumers"`
	Floor     uint64             `json:"floor" doc:"Every message before this offset is settled."`
	End       uint64             `json:"end"`
	Counts    manage.QueueCounts `json:"counts"`
}

// queueOf converts a queue's description to JSON. figures is its activity, or nil.
func (a admin) queueOf(topic string, info *protocol.SubscriptionInfo, figures *activity.Figures) queue {
	counts, byPartition := manage.CountsOf(a.ctx, a.Client, topic, info, figures)
	q := queueWith(topic, info, counts)
	for i, p := range info.Partitions {
		q.Partitions = append(q.Partitions, queuePartition{p.Partition, p.Consumers, p.Floor, p.End, byPartition[i]})
	}
	return q
}

// queueWith converts a queue's description to JSON, without its partitions.
func queueWith(topic string, info *protocol.SubscriptionInfo, counts manage.QueueCounts) queue {
	return queue{Topic: topic, Name: info.Spec.Name, binaryName: binaryNameOf(info.Spec.Name),
		Kind: info.Spec.Kind.String(), Created: instant(info.Created), Consumers: info.Consumers,
		Paused: info.Spec.Settings.Paused(), DeadLetter: info.Spec.DeadLetter, Match: info.Spec.Match,
		Counts: counts, Settings: settingTexts(protocol.TopicSettings(info.Spec.Settings))}
}

type queueList struct {
	Queues []queue `json:"queues"`
	paged
	omissions
}

// addQueues appends to out the queues of a topic whose names follow after, up to limit in all, with their diagnosis if
// the request asks for it. If some partitions are unavailable, the counts leave them out and each queue says so.
// complete is false only if the page filled up before the topic's last queue.
func (a admin) addQueues(out *queueList, topic, after string, limit uint32, with activityChoice) (complete bool, err error) {
	op := a.available.ListOpcode(topic)
	for m := (protocol.SubscriptionList{After: after}); ; {
		var reply protocol.SubscriptionListReply
		m.Limit = limit - uint32(len(out.Queues)) + 1 // one more tells whether the page is the last
		if err := a.Ask(a.ctx, op, topic, &m, &reply); err != nil {
			return true, err
		}
		room := int(limit) - len(out.Queues)
		listed, err := a.listedQueues(topic, reply.Items[:min(room, len(reply.Items))], with)
		if err != nil {
			return true, err
		}
		for _, q := range listed {
			// ListOpcode has just recorded this topic's unavailable partitions, as the last entry of Skipped.
			if op == protocol.OpSubscriptionListPartial {
				q.omit(a.available.Skipped[len(a.available.Skipped)-1:])
			}
			out.Queues, m.After = append(out.Queues, q), q.Name
		}
		if len(reply.Items) > room {
			return false, nil
		}
		if !reply.More || len(reply.Items) == 0 {
			return true, nil
		}
	}
}

// listedQueues converts a page of a list, with the diagnoses if the request asks for them.
func (a admin) listedQueues(topic string, page []protocol.SubscriptionInfo, with activityChoice) ([]queue, error) {
	listed := make([]queue, len(page))
	if !with.Activity {
		for i, counts := range manage.CountsOfPage(a.ctx, a.Client, topic, page) {
			listed[i] = queueWith(topic, &page[i], counts)
		}
		return listed, nil
	}
	for i := range page {
		q, err := a.explainedQueue(topic, &page[i])
		if err != nil {
			return nil, err
		}
		listed[i] = q
	}
	return listed, nil
}

// explainedQueue converts a queue of a list, and adds its diagnosis.
func (a admin) explainedQueue(topic string, info *protocol.SubscriptionInfo) (queue, error) {
	explained, err := getQueueActivity(a, &queuePath{topicPath{topic}, info.Spec.Name})
	q := a.queueOf(topic, info, &explained.Figures)
	if errors.Is(err, protocol.UnknownSubscription) { // it was deleted meanwhile, and is listed without its diagnosis
		return q, nil
	}
	q.Activity, q.Held, q.Filtered = &explained.Figures, explained.BehindTransaction, explained.Filtered
	return q, err
}

type listQueuesInput struct {
	topicPath
	page
	partialChoice
	activityChoice
}

// listQueues returns a page of a topic's queues. The cursor is the name of the last one.
func listQueues(a admin, in *listQueuesInput) (queueList, error) {
	out := queueList{Queues: []queue{}}
	after, err := in.afterName()
	if err != nil {
		return out, err
	}
	complete, err := a.addQueues(&out, in.Topic, after, in.Limit, in.activityChoice)
	if !complete {
		out.Next = nameCursor(out.Queues[len(out.Queues)-1].Name)
	}
	return out, err
}

type listAllQueuesInput struct {
	page
	activityChoice
}

// allowsPartial is always true, because one topic must not hide the others.
func (*listAllQueuesInput) allowsPartial() bool { return true }

// listAllQueues returns a page of the queues of all topics, skipping topics that have none. The cursor is
// "topic/queue".
func listAllQueues(a admin, in *listAllQueuesInput) (out queueList, err error) {
	out.Queues = []queue{}
	out.Next, err = a.pageOfTopics(&in.page, inproc.Host.HasSubscriptions, func(topic, after string) (string, error) {
		if complete, err := a.addQueues(&out, topic, after, in.Limit, in.activityChoice); complete {
			return "", err
		}
		last := &out.Queues[len(out.Queues)-1]
		return last.Topic + "/" + last.Name, nil
	})
	return out, err
}

type queueSettings struct {
	Settings   settings `json:"settings" doc:"For example {\"visibility\":\"1m\",\"max_attempts\":3}. See /v1/settings."`
	DeadLetter string   `json:"dead_letter" doc:"The dead-letter topic. With -, dead messages are only counted. Default: the topic's name and .dlq."`
	Match      *string  `json:"match" doc:"The filter: one header with exact values and prefixes, such as type=order.refunded,payment.*. With -, the queue takes every message."`
}

// spec converts the settings, dead-letter topic and filter of a request to the specification of the named queue.
func (in *queueSettings) spec(name string) (protocol.SubscriptionSpec, error) {
	list, err := in.Settings.parseForQueue()
	filter, badFilter := filterOf(in.Match)
	spec := protocol.SubscriptionSpec{Name: name, Settings: protocol.SubscriptionSettings(list), DeadLetter: in.DeadLetter, Match: filter}
	return spec, cmp.Or(err, badFilter)
}

// applied returns the response after a queue was created or changed, with warnings about settings that are probably
// mistakes.
func (in *queueSettings) applied(a admin, topic string, declared *protocol.SubscriptionSpec,
	info *protocol.SubscriptionInfo) queue {
	q := a.queueOf(topic, info, nil)
	q.Kept = settingrules.KeptInQueue(topic, &info.Spec, declared)
	q.warn(parse.RateWarning(string(in.Settings["rate"])))
	// The command line takes this word for no topic. Here, that would discard the letters that released programs keep.
	if in.DeadLetter == "none" {
		q.warn(`dead letters go to a topic named "none"; to discard them, give "-" instead`)
	}
	if compared := settingrules.CompareQueueRevision(declared.Settings, info.Spec.Settings); compared.Outdated() {
		q.Warning = compared.Warning() // the other warnings are about settings that were not applied
	}
	return q
}

// warn adds a warning, unless it is empty.
func (q *queue) warn(warning string) {
	if q.Warning != "" && warning != "" {
		q.Warning += "; "
	}
	q.Warning += warning
}

type createQueueInput struct {
	topicPath
	queueSettings
	Name      string   `json:"name" required:"yes"`
	From      position `json:"from" doc:"The first message of the queue in each partition. Default: start, or where a deleted queue of that name has ended."`
	IfMissing bool     `json:"if_missing" doc:"Accept a queue that exists with these settings, or with a newer revision."`
}

// createQueue creates a queue. Only a new queue gets the warning that it has made its topic full.
func createQueue(a admin, in *createQueueInput) (queue, error) {
	spec, err := in.spec(in.Name)
	if err != nil {
		return queue{}, err
	}
	if in.From.text != "" {
		spec.From = settingrules.NamedStart(in.From.at(a.now()))
	}
	existed := false
	if in.IfMissing {
		_, err := a.DescribeSubscription(a.ctx, in.Topic, in.Name)
		existed = err == nil
	}
	info, err := a.CreateSubscription(a.ctx, in.Topic, spec, in.IfMissing)
	q := in.applied(a, in.Topic, &spec, &info)
	if err == nil && !existed {
		q.warn(settingrules.SuccessorNotice(in.Topic, &spec, &info.Spec))
		q.warn(settingrules.FullWarning(a.ctx, a.Client, in.Topic, &spec))
		q.warn(settingrules.UnfilteredWarning(a.ctx, a.Client, in.Topic, &spec))
	}
	return q, err
}

type getQueueInput struct {
	queuePath
	partialChoice
}

// getQueue describes a queue, with the jobs that wait behind open transactions, which its counts leave out, and
// its demand for workers.
func getQueue(a admin, in *getQueueInput) (queue, error) {
	explained, explainErr := getQueueActivity(a, &in.queuePath) // first, because held jobs move to the counts
	info, err := a.available.DescribeSubscription(a.ctx, a.Client, in.Topic, in.Queue)
	if err = cmp.Or(err, explainErr); err != nil {
		return queue{}, err
	}
	q := a.queueOf(in.Topic, &info, &explained.Figures)
	q.Held, q.Demand = explained.BehindTransaction, explained.Demand
	return q, nil
}

type alterQueueInput struct {
	queuePath
	queueSettings
	Complete *bool `json:"complete" doc:"The default is true if the settings name a revision; the revision in force resets nothing. The request is the whole definition: other settings, the filter and the dead-letter topic return to their defaults. A pause stays."`
	Preview  bool  `query:"preview" json:"preview" doc:"Change nothing. The answer is the queue as it is, and its warning counts the unfinished jobs that the settings would remove."`
}

// alterQueue changes the named settings of an existing queue, and answers 404 for a missing one.
func alterQueue(a admin, in *alterQueueInput) (queue, error) {
	spec, err := in.spec(in.Queue)
	if err != nil {
		return queue{}, err
	}
	before, err := a.DescribeSubscription(a.ctx, in.Topic, in.Queue) // AlterSubscription would create a missing queue
	if err != nil {
		return queue{}, err
	}
	if in.Preview {
		if isComplete(in.Complete, spec.Settings) {
			if spec, err = manage.CompleteQueue(a.ctx, a.Client, in.Topic, &before.Spec, &spec); err != nil {
				return queue{}, err
			}
		}
		unchanged := a.queueOf(in.Topic, &before, nil)
		for _, text := range manage.PreviewQueueChange(a.ctx, a.Client, in.Topic, &before, &spec) {
			unchanged.warn(text)
		}
		return unchanged, nil
	}
	spec.Kind = before.Spec.Kind
	alter := a.AlterSubscription
	if isComplete(in.Complete, spec.Settings) {
		alter = a.DeclareSubscription
	}
	info, err := alter(a.ctx, in.Topic, spec)
	q := in.applied(a, in.Topic, &spec, &info)
	if err == nil && before.Spec.Match != "" {
		q.warn(settingrules.UnfilteredWarning(a.ctx, a.Client, in.Topic, &info.Spec))
	}
	return q, err
}

func previewQueueDeletion(a admin, in *queuePath) (manage.Discard, error) {
	return jobs.PreviewQueueDeletion(a.ctx, a.Client, in.Topic, in.Queue)
}

type deleteQueueInput struct {
	queuePath
	AtMost *uint64 `query:"at_most" doc:"The total from previewQueueDeletion. If the queue has more jobs by now, the request fails with FENCED."`
}

func deleteQueue(a admin, in *deleteQueueInput) (noContent, error) {
	err := checkAtMost(in.AtMost, func() (uint64, error) {
		now, err := manage.PreviewQueueDeletion(a.ctx, a.Client, in.Topic, in.Queue)
		return now.Total, err
	})
	if err != nil {
		return noContent{}, err
	}
	return noContent{}, a.DeleteSubscription(a.ctx, in.Topic, in.Queue)
}

type peekInput struct {
	queuePath
	partitionChoice
	page
	State  string   `query:"state" default:"any" enum:"any,ready,leased,retrying"`
	Except []string `query:"except_key" doc:"Leave out the jobs with this key. It can be repeated."`
	headerChoice
	partialChoice
}

type queuedMessage struct {
	Topic     string  `json:"topic"`
	Partition uint32  `json:"partition"`
	Offset    uint64  `json:"offset"`
	Timestamp instant `json:"timestamp,omitzero" doc:"Absent, like key and value, if the message cannot be read."`
	Lane      string  `json:"lane,omitzero" enum:"critical,high,low,background"`
	State     string  `json:"state"`
	Attempts  uint16  `json:"attempts" doc:"Deliveries so far."`
	Until     instant `json:"until,omitzero" doc:"The end of the lease, or the time of the next attempt."`
	Holder    string  `json:"holder,omitzero"`
	Error     string  `json:"error,omitzero" doc:"Of the last failed attempt, cut to 256 bytes. It is kept for 10,000 messages of each partition; the trace has it for all."`
	errorSummary
}

type queuedMessageList struct {
	Messages []withContent[queuedMessage] `json:"messages"`
	paged
	omissions
}

// errPageFull ends an iteration.
var errPageFull = errors.New("the page is full")

// address parses the position of a list that is paged by message address; the zero address is the beginning.
func (p *page) address() (next protocol.Address, err error) {
	if p.After != "" {
		next, err = protocol.ParseAddress(p.After)
		next.Offset++
	}
	return next, err
}

// peek lists a page of a queue's unsettled messages with their state and content, without leasing them. A search
// by header or key also ends after a bounded amount of work, so its page can be empty and still have a cursor.
func peek(a admin, in *peekInput) (queuedMessageList, error) {
	out, size := queuedMessageList{Messages: []withContent[queuedMessage]{}}, 0
	from, badAfter := in.address()
	pattern, badMatch := in.pattern()
	partitions, err := a.available.InTurn(a.ctx, a.Client, in.Topic, in.Partition)
	if err := cmp.Or(badAfter, badMatch, err); err != nil {
		return out, err
	}
	if err := a.awaitListRoom(); err != nil {
		return out, err
	}
	selected := jobs.Peek{Topic: in.Topic, Queue: in.Queue, Partitions: partitions, State: in.State, From: from}
	searches := pattern != nil || len(in.Except) > 0
	wanted := func(r *client.Record) bool {
		excepted := r != nil && r.Key != nil && slices.Contains(in.Except, string(r.Key))
		return r != nil && !excepted && pattern.Selects(r.Headers)
	}
	if !searches {
		selected.Most = int64(in.Limit) + 1 // one more tells whether the page is the last
	}
	budget := a.searchBudget()
	var last protocol.Address // that was examined
	err = selected.Each(a.ctx, a.Client, a.available, func(it jobs.Peeked) (err error) {
		searchedEnough := searches && last.Topic != "" && budget.Spent()
		if len(out.Messages) == int(in.Limit) || a.quota.ReplyFull(size) || searchedEnough {
			return errPageFull
		}
		last = protocol.Address{Topic: in.Topic, Partition: it.Partition, Offset: it.Offset}
		budget.Spend(it.Record)
		if searches && !wanted(it.Record) {
			return nil
		}
		m := withContent[queuedMessage]{fields: queuedMessage{Topic: in.Topic, Partition: it.Partition, Offset: it.Offset, State: it.State.String(),
			Attempts: it.Attempts, Until: instant(it.At), Holder: it.Holder, Error: it.LastError,
			errorSummary: summarizeError(it.LastError)}}
		if r := it.Record; r != nil {
			if m.content, err = a.holdContent(&r.Record); err != nil {
				return err
			}
			m.fields.Timestamp, m.fields.Lane = instant(r.Timestamp), laneText(r.Lane.Number())
		}
		out.Messages, size = append(out.Messages, m), size+m.content.size()
		return nil
	})
	if errors.Is(err, errPageFull) {
		out.Next, err = last.String(), nil
	}
	return out, err
}
