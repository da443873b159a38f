package httpapi

import (
	"context"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

type newestInput struct {
	topicPath
	partitionChoice
	partialChoice
	After string `query:"after" long:"yes" doc:"The value of next in the previous page, whose messages are newer."`
	Limit uint32 `query:"limit" default:"100" range:"1-1000"`
}

type newestMessages struct {
	Messages []withContent[message] `json:"messages" doc:"The newest first."`
	paged
	omissions
}

func (l newestMessages) encode() (messageLines, error) { return encodeList(&l, &l.Messages) }

// listNewest returns the newest messages of a topic, or those before an earlier page. It needs only the right to read.
// Its cursor has an offset for each partition, which is empty if that was unavailable, and then the topic's ID.
func listNewest(x *exchange, s *session, in *newestInput) (newestMessages, error) {
	r := &reader{exchange: x, session: s, in: &readInput{topicPath: in.topicPath, partitionChoice: in.partitionChoice}}
	return withPartial(func(a admin, in *newestInput) (out newestMessages, err error) {
		out.Messages = []withContent[message]{}
		suffix := topicMark + strconv.FormatUint(r.localID(), 10)
		if err := r.start(protocol.Start); err != nil {
			return out, err
		}
		cursor := make([]string, len(r.parts))
		if in.After != "" {
			offsets, sameTopic := strings.CutSuffix(in.After, suffix)
			if cursor = strings.Split(offsets, "."); !sameTopic || len(cursor) > len(r.parts) {
				return out, badRequest(`"after" is not from this list, or the topic was created again`)
			}
		}
		// The cursor lacks the partitions that were added after the first page, which have no older messages.
		tails, slots, err := r.tails(a, cursor)
		if err != nil {
			return out, err
		}
		page := jobs.NewestPage{Client: a.Client, Topic: in.Topic, Limit: int(in.Limit),
			MaxBytes: httplimit.MaxReplyBytes, Patience: scanTime}
		stamps, err := page.Take(a.ctx, tails)
		if err != nil {
			return out, err
		}
		if slices.ContainsFunc(tails, func(t *jobs.Tail) bool { return !t.Ended() }) {
			for i, t := range tails {
				cursor[slots[i]] = strconv.FormatUint(t.Next(), 10)
			}
			out.Next = strings.Join(cursor, ".") + suffix
		}
		out.Messages, err = a.readStamped(in.Topic, stamps)
		return out, err
	})(x, in)
}

// tails returns the unread range of each available partition in cursor, and its index there. Subscriptions tell where
// the partitions start and end, because OFFSETS needs the right to describe.
func (r *reader) tails(a admin, cursor []string) (tails []*jobs.Tail, slots []int, err error) {
	intake := r.quota.NewIntake()
	defer intake.Close()
	for slot := range cursor {
		if p := &r.parts[slot]; !a.available.Skip(r.in.Topic, p.number) {
			p.intake, slots = intake, append(slots, slot)
		}
	}
	ctx, cancel := context.WithTimeout(a.ctx, requestTimeout)
	defer cancel()
	err = native.Repeat(ctx, func() error {
		subs, err := r.subscribe(slots, protocol.Subscribe{HasTo: true, To: protocol.End})
		native.Unsubscribe(subs...)
		return err
	})
	if err != nil {
		return nil, nil, err
	}
	for _, slot := range slots {
		p := &r.parts[slot]
		before := p.end
		if cursor[slot] != "" {
			if before, err = strconv.ParseUint(cursor[slot], 10, 64); err != nil {
				return nil, nil, badRequest(`"after" is not the value of next in a page`)
			}
		}
		tails = append(tails, &jobs.Tail{Partition: p.number, Start: p.next.Value, Before: min(before, p.end)})
	}
	return tails, slots, nil
}

// readStamped reads the messages of a page, in its order. It leaves out those that were removed meanwhile.
func (a admin) readStamped(topic string, stamps []jobs.Stamp) ([]withContent[message], error) {
	places := map[uint32][]int{} // by partition, the oldest first
	for i, s := range slices.Backward(stamps) {
		places[s.Partition] = append(places[s.Partition], i)
	}
	list := make([]withContent[message], len(stamps))
	for partition, indexes := range places {
		offsets := make([]uint64, len(indexes))
		for i, index := range indexes {
			offsets[i] = stamps[index].Offset
		}
		err := jobs.ReadAt(a.ctx, a.Client, topic, partition, offsets, func(i int, r *client.Record) (err error) {
			if r != nil {
				m := &list[indexes[i]]
				m.fields = message{topic, partition, r.Offset, instant(r.Time().UnixNano()), laneText(r.Lane.Number())}
				m.content, err = a.holdContent(&r.Record)
			}
			return err
		})
		if err != nil {
			return nil, err
		}
	}
	return slices.DeleteFunc(list, func(m withContent[message]) bool { return m.content.size() == 0 }), nil
}
