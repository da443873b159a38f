package jobs

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// TaskWorkers is the queue on each topic of tasks.
const TaskWorkers = "workers"

// searchRadii are the times before and after DUE in which a call is searched, as in the Django backend.
var searchRadii = []time.Duration{5 * time.Second, 10 * time.Minute}

// Task is the position of a task's job.
type Task struct {
	TopicID   uint64
	Partition uint32
	Offset    uint64 // protocol.NoStop while it is delayed
	Ticket    uint64
}

// TaskJob returns the job that text names: a task if FindTask finds one, or else the message with that ID. Unless topicID is 0,
// a lookup of the job succeeds only in the topic with that ID.
func TaskJob(ctx context.Context, cl *client.Client, topic, text string, topicID uint64) (client.Job, error) {
	t, err := FindTask(ctx, cl, topic, text)
	if t == nil {
		return client.JobWithID(text).InTopic(topicID), err
	}
	topicID = cmp.Or(topicID, t.TopicID)
	if t.Offset == protocol.NoStop {
		return client.JobWithTicket(t.Partition, t.Ticket).InTopic(topicID), nil
	}
	return client.JobAt(t.Partition, t.Offset).InTopic(topicID), nil
}

// Trace returns the request for the job's history.
func (t *Task) Trace() protocol.Trace {
	m := protocol.Trace{Partition: t.Partition, Kind: protocol.TraceOffset, Offset: t.Offset, From: protocol.Start, To: protocol.End}
	if t.Offset == protocol.NoStop {
		m.Kind, m.Offset = protocol.TraceTicket, t.Ticket
	}
	return m
}

// FindTask returns the task that text names, or nil if text is to be taken as a message ID. That is so if it has another
// form, if the topic has no queue of tasks, or if a message has exactly this ID. It is also so for a user without the
// right describe, which a lookup of a message ID over HTTP does not need.
//
// Errors: those of client.Queue.Status.
func FindTask(ctx context.Context, cl *client.Client, topic, text string) (*Task, error) {
	id, ok := decode(topic, text)
	if !ok {
		return nil, nil
	}
	q, err := cl.Queue(topic, TaskWorkers)
	if err != nil {
		return nil, err
	}
	// A message with exactly this ID takes precedence, so the text names a task only if that job is unknown.
	if len(text) <= protocol.MaxID { // percent-encoding can make a task's ID longer than any message ID
		_, err = q.Status(ctx, client.JobWithID(text).OmitResult())
		if errors.Is(err, protocol.UnknownSubscription) || errors.Is(err, protocol.Denied) {
			return nil, nil
		}
		if !errors.Is(err, protocol.UnknownJob) {
			return nil, err
		}
	}
	// Look up the job at the position that the task's ID encodes.
	job, err := id.job(ctx, cl, topic)
	if err != nil {
		return nil, err
	}
	s, err := q.Status(ctx, job.InTopic(id.topicID).OmitResult())
	if errors.Is(err, protocol.UnknownPartition) {
		err = unknown(topic)
	}
	if err != nil {
		return nil, err
	}
	// Django's IDs lack the ID of their topic, so another message may have their position.
	switch {
	case id.message == "":
	case id.digest != "": // the job may have been found by its message ID alone
		err = id.checkDigest(ctx, cl, topic, Task{Partition: s.Partition, Offset: s.Offset, Ticket: s.Ticket})
	case id.offset != protocol.NoStop:
		err = id.checkMessage(ctx, cl, topic)
	}
	if err != nil {
		return nil, err
	}
	return &Task{TopicID: s.TopicID, Partition: s.Partition, Offset: s.Offset, Ticket: s.Ticket}, nil
}

func unknown(topic string) error {
	return &protocol.Error{Code: protocol.UnknownJob, Detail: topic + " has no task with this ID",
		Hint: "the ID may be from another broker, or from before the topic was deleted and created again"}
}

// job returns the job that the ID names, by the most exact information that it has.
func (id decoded) job(ctx context.Context, cl *client.Client, topic string) (client.Job, error) {
	switch {
	case id.offset != protocol.NoStop:
		return client.JobAt(id.partition, id.offset), nil
	case id.ticket != 0:
		return client.JobWithTicket(id.partition, id.ticket).WithID(id.message), nil
	case id.due.IsZero():
		return client.JobWithID(id.message), nil
	}
	return id.nearestToDue(ctx, cl, topic)
}

// search returns a trace request for the messages in a range of a partition that have the task's message ID.
func (id decoded) search(partition uint32, from, to protocol.Position) protocol.Trace {
	return protocol.Trace{Partition: partition, Kind: protocol.TraceHeader, Name: protocol.IDHeader, Value: id.message, From: from, To: to}
}

// checkMessage verifies that the message at the offset in a task's ID has the message ID that the task's ID names.
// After the topic was created again, another message may be there, and the task is then unknown.
func (id decoded) checkMessage(ctx context.Context, cl *client.Client, topic string) error {
	for e, err := range cl.Trace(ctx, topic, id.search(id.partition, protocol.At(id.offset), protocol.At(id.offset+1))) {
		if err != nil || e.Offset == id.offset {
			return err
		}
	}
	return unknown(topic)
}

// nearestToDue finds the job of an ID that has only a message ID and a due time. A later call may have used the same
// message ID again, so it looks for the message with that ID that was stored nearest to the due time. If there is none
// nearby, it falls back to the ID alone.
func (id decoded) nearestToDue(ctx context.Context, cl *client.Client, topic string) (client.Job, error) {
	nearest := client.JobWithID(id.message)
	info, err := cl.DescribeTopic(ctx, topic)
	if err != nil {
		return nearest, err
	}
	partitions, _ := info.Settings.Get(protocol.SettingPartitions)
	for _, radius := range searchRadii {
		from, to := protocol.Since(id.due.Add(-radius)), protocol.Since(id.due.Add(radius))
		least := radius
		for n := range uint32(partitions) {
			for e, err := range cl.Trace(ctx, topic, id.search(n, from, to)) {
				if err != nil {
					return nearest, err
				}
				stored := e.Kind == protocol.TracePublished || e.Kind == protocol.TraceFired
				distance := time.Unix(0, int64(e.At)).Sub(id.due).Abs()
				if !stored || distance >= least {
					continue
				}
				err := id.checkDigest(ctx, cl, topic, Task{Partition: n, Offset: e.Offset})
				if errors.Is(err, protocol.UnknownJob) {
					continue
				}
				if err != nil {
					return nearest, err
				}
				nearest, least = client.JobAt(n, e.Offset), distance
			}
		}
		if least < radius {
			break
		}
	}
	return nearest, nil
}
