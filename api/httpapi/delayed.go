package httpapi

import (
	"errors"
	"fmt"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

type listDelayedInput struct {
	topicPath
	partitionChoice
	page
	Before *moment `query:"before" doc:"Only messages that are due before this time."`
	partialChoice
}

type delayedList struct {
	Waiting   uint64           `json:"waiting" doc:"Tickets in the whole topic, as are bytes, next_due and histogram."`
	Bytes     uint64           `json:"bytes"`
	NextDue   instant          `json:"next_due,omitzero"`
	Histogram []dueBucket      `json:"histogram"`
	Delayed   []delayedMessage `json:"delayed"`
	paged
	omissions
}

type dueBucket struct {
	Within *float64 `json:"within_seconds,omitzero" doc:"The upper end of the bucket, from now. The last bucket has none."`
	Count  uint64   `json:"count"`
}

type delayedMessage struct {
	Partition uint32  `json:"partition"`
	Ticket    uint64  `json:"ticket"`
	Due       instant `json:"due"`
	Messages  uint32  `json:"messages" doc:"That share the ticket."`
	Bytes     uint32  `json:"bytes"`
	Lane      string  `json:"lane,omitzero" enum:"critical,high,low,background"`
	Key       *string `json:"key,omitzero" doc:"Of the first message; at most 256 bytes."`
	KeyBase64 []byte  `json:"key_base64,omitzero" doc:"Replaces key if the bytes are not UTF-8."`
}

// listDelayed returns the totals of a topic's delayed messages, and a page of their tickets without content.
func listDelayed(a admin, in *listDelayedInput) (out delayedList, err error) {
	var after protocol.Ticket
	if in.After != "" {
		if after, err = protocol.ParseTicket(in.After); err != nil {
			return out, err
		}
	}
	stats, err := a.available.ScheduleStats(a.ctx, a.Client, in.Topic)
	if err != nil {
		return out, err
	}
	out = delayedList{Waiting: stats.Waiting, Bytes: stats.Bytes, Histogram: make([]dueBucket, len(stats.Bars)), Delayed: []delayedMessage{}}
	out.NextDue = instantOf(stats.Next)
	for i, count := range stats.Bars {
		out.Histogram[i].Count = count
		// The last bucket has no upper bound.
		if i < len(protocol.ScheduleSpans) {
			out.Histogram[i].Within = new(protocol.ScheduleSpans[i].Seconds())
		}
	}
	partitions, err := a.partitions(in.Topic, in.partitionChoice)
	for it, err := range jobs.ByTicket(a.ctx, a.Client, a.available, in.Topic, partitions, after, valueOr(in.Before, moment{}).at) {
		if err != nil {
			return out, err
		}
		if len(out.Delayed) == int(in.Limit) {
			last := &out.Delayed[in.Limit-1]
			out.Next = protocol.Ticket{Topic: in.Topic, Partition: last.Partition, Index: last.Ticket}.String()
			return out, nil
		}
		m := delayedMessage{Partition: it.Partition, Ticket: it.Index, Due: instant(it.Due), Messages: it.Records, Bytes: it.Size, Lane: laneText(it.Lane)}
		if !utf8.ValidString(it.Key) {
			m.KeyBase64 = []byte(it.Key)
		} else if it.HasKey {
			m.Key = &it.Key
		}
		out.Delayed = append(out.Delayed, m)
	}
	return out, err
}

type peekDelayedInput struct {
	topicPath
	Queue string `query:"queue" doc:"Leave out the steps of other queues, and the jobs that were cancelled in this one. That needs the right to read the topic."`
	headerChoice
	partitionChoice
	page
	partialChoice
}

type dueMessageList struct {
	Messages []withContent[dueMessage] `json:"messages" doc:"The first message of each ticket. Without key, value and headers if the caller may not read the topic."`
	paged
	omissions
}

func (l dueMessageList) encode() (messageLines, error) { return encodeList(&l, &l.Messages) }

type dueMessage struct {
	Partition uint32  `json:"partition"`
	Ticket    uint64  `json:"ticket"`
	Due       instant `json:"due"`
	Messages  uint32  `json:"messages" doc:"That share the ticket."`
	Bytes     uint32  `json:"bytes"`
	Lane      string  `json:"lane,omitzero" enum:"critical,high,low,background"`
	Truncated bool    `json:"truncated" doc:"The key was cut to 256 bytes or the value to 4,096, or headers of more than 4,096 bytes were left out."`
}

// peekDelayed lists delayed messages with their content, in the order in which they are due. Its cursor is
// "due.partition.ticket". A caller who may not read the topic gets no content.
func peekDelayed(a admin, in *peekDelayedInput) (dueMessageList, error) {
	const cursor = "%d.%d.%d"
	out, size := dueMessageList{Messages: []withContent[dueMessage]{}}, 0
	var last jobs.DuePosition
	if _, err := fmt.Sscanf(in.After+"\n", cursor+"\n", &last.Due, &last.Partition, &last.Ticket); err != nil && in.After != "" {
		return out, badRequest(`"after": %.100q is not the value of next in a page`, in.After)
	}
	partitions, err := a.partitions(in.Topic, in.partitionChoice)
	if err != nil {
		return out, err
	}
	pattern, err := in.pattern()
	if err != nil {
		return out, err
	}
	if pattern != nil { // the result reveals headers, so it needs the right to read them
		if err := a.authorize(new(onTopic(protocol.OpSubscribe))); err != nil {
			return out, err
		}
	}
	var queue *client.Queue
	if in.Queue != "" && a.mayRead(in.Topic) {
		if queue, err = a.Queue(in.Topic, in.Queue); err != nil {
			return out, err
		}
	}
	budget, examined := a.searchBudget(), false
	for d, err := range jobs.ByDue(a.ctx, a.Client, in.Topic, partitions, last) {
		if err != nil {
			return out, err
		}
		searchedEnough := (pattern != nil || queue != nil) && examined && budget.Spent()
		if len(out.Messages) == int(in.Limit) || a.quota.ReplyFull(size) || searchedEnough {
			out.Next = fmt.Sprintf(cursor, last.Due, last.Partition, last.Ticket)
			break
		}
		m := withContent[dueMessage]{fields: dueMessage{d.Partition, d.Index, instant(d.Due), d.Records, d.Size, laneText(d.Lane), d.Truncated}}
		r := d.Record()
		last, examined = d.Position(), true
		budget.Spend(&client.Record{Record: r})
		// Only the first message of a ticket is known, and its headers may have been left out. Such a ticket may match.
		mayHideMatch := d.Records > 1 || d.Truncated && len(r.Headers) == 0
		if !pattern.Selects(r.Headers) && !mayHideMatch {
			continue
		}
		if queue != nil {
			gets, err := a.getsDelayed(queue, &d)
			if err != nil {
				return out, err
			}
			if !gets {
				continue
			}
		}
		if d.Records > 0 && a.mayRead(in.Topic) {
			if m.content, err = a.holdContent(&r); err != nil {
				return out, err
			}
		}
		out.Messages, size = append(out.Messages, m), size+m.content.size()
	}
	return out, nil
}

// getsDelayed reports whether a queue will get a delayed message. It asks only if the headers leave a doubt.
func (a admin) getsDelayed(queue *client.Queue, d *jobs.Delayed) (bool, error) {
	headers := d.Record().Headers
	_, cancelledSomewhere := headers.Get(jobwire.HeaderCancelledIn)
	lacksHeaders := d.Truncated && len(headers) == 0
	if !cancelledSomewhere && !flow.IsStep(headers) && !lacksHeaders {
		return true, nil
	}
	status, err := queue.Status(a.ctx, client.JobWithTicket(d.Partition, d.Index))
	if errors.Is(err, protocol.UnknownJob) {
		return false, nil
	}
	return status.State != protocol.StateCancelled, err
}

type ticketPath struct {
	topicPath
	Partition uint32 `path:"partition"`
	Ticket    uint64 `path:"ticket"`
}

type ticketMessage struct {
	Partition uint32  `json:"partition"`
	Ticket    uint64  `json:"ticket"`
	Due       instant `json:"due,omitzero" doc:"Absent once it was delivered or cancelled."`
	Messages  uint32  `json:"messages" doc:"That share the ticket. This is the first."`
	Lane      string  `json:"lane,omitzero" enum:"critical,high,low,background"`
}

// getDelayed returns the due time and the first message of one ticket. It first waits for memory, because the message
// may be large.
func getDelayed(a admin, in *ticketPath) (out withContent[ticketMessage], err error) {
	if err := a.awaitListRoom(); err != nil {
		return out, err
	}
	d, first, err := jobs.ReadDelayed(a.ctx, a.Client, in.Topic, in.Partition, in.Ticket)
	if err != nil {
		return out, err
	}
	out.fields = ticketMessage{in.Partition, in.Ticket, instant(d.Due), d.Records, laneText(d.Lane)}
	if first != nil {
		out.content, err = a.holdContent(first)
	}
	return out, err
}

type ticketChange struct {
	Done bool `json:"done" doc:"false if the message was no longer waiting."`
}

type cancelDelayedInput struct {
	ticketPath
	FreeID bool `query:"free_id" doc:"Let the message's ID be used again, also if it was cancelled before."`
}

func cancelDelayed(a admin, in *cancelDelayedInput) (ticketChange, error) {
	cancel := a.CancelScheduled
	if in.FreeID {
		cancel = a.CancelAndFreeID
	}
	done, err := cancel(a.ctx, in.Topic, in.Partition, in.Ticket)
	return ticketChange{done}, err
}

func deliverDelayed(a admin, in *ticketPath) (ticketChange, error) {
	done, err := a.FireScheduled(a.ctx, in.Topic, in.Partition, in.Ticket)
	return ticketChange{done}, err
}

type moveDelayedInput struct {
	ticketPath
	Delay *duration `json:"delay" doc:"From now."`
	At    *moment   `json:"at"`
}

func moveDelayed(a admin, in *moveDelayedInput) (ticketChange, error) {
	if in.Delay == nil && in.At == nil {
		return ticketChange{}, badRequest(`give either "delay" or "at"`)
	}
	due, err := dueTime(in.Delay, in.At, a.now())
	if err != nil {
		return ticketChange{}, err
	}
	done, err := a.MoveScheduled(a.ctx, in.Topic, in.Partition, in.Ticket, due)
	return ticketChange{done}, err
}
