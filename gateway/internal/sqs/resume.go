package sqs

import (
	"context"
	"crypto/hmac"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// A move task (StartMessageMoveTask) redrives the messages of a dead-letter queue, which this file calls letters. If
// the gateway that runs it stops, the task is abandoned, and another gateway resumes it.

const (
	firstSearch    = taskTimeout + taskReportInterval // by then, the tasks of a gateway that this one replaces are abandoned
	searchInterval = 5 * time.Minute                  // a search logs in with every access key
)

// resumption is what another gateway needs to continue a move task. Such a task moves each letter in a transaction, so
// even two gateways that run it at once move none twice.
type resumption struct {
	Runner string // changes whenever a gateway resumes the task
	Acked  uint64 // letters that had been removed before the task
	Newest uint64 // append time of the queue's newest frame at the start, ns since 1970
	KeyID  string `json:",omitempty"`
	Proof  []byte `json:",omitempty"`
}

// abandoned reports whether a task has lost its gateway.
func (t task) abandoned() bool { return t.Status == running && time.Since(t.Reported) > taskTimeout }

// runner returns the ID of the task's current run, which changes whenever a gateway resumes the task. A gateway
// compares it with its own to notice that it has been replaced. It is empty for a task that cannot be resumed.
func (t task) runner() string {
	if t.Resume == nil {
		return ""
	}
	return t.Resume.Runner
}

// covers reports whether the task should move a dead letter. A resumable task leaves out letters that arrived after its
// start, such as messages that it has moved and that failed again.
func (t task) covers(r *client.Record) bool {
	return uint64(r.Timestamp) <= t.Resume.Newest
}

// checkRepeat returns an error if a resumed task meets a letter that may be too large for a transaction. The gateway
// that ran the task before may have copied such a letter without removing it, so moving it could make a duplicate.
func (t task) checkRepeat(r *client.Record) error {
	// Runner equals the task's ID until a gateway resumes the task.
	if t.Resume.Runner == t.id || len(r.Key)+len(r.Value) <= txn.MaxBytes-2*protocol.MaxHeaders {
		return nil
	}
	return fmt.Errorf("%s/%d@%d is too large to move atomically, and a gateway that stopped may have copied it already; delete it, or start another task",
		r.Topic, r.Partition, r.Offset)
}

// proof signs a move task's parameters with the access key that starts it. A gateway that resumes the task acts with
// that key's rights, and verifies the proof first. Otherwise a user who may write the queue's labels could forge a
// task, and use the rights of any key.
func (t task) proof(key *accessKey) []byte {
	return mac([]byte(key.secret+" "+key.token), fmt.Sprintf("move %q %q %q %d %d", t.id, t.source, t.DestinationArn, t.Rate, t.Resume.Newest))
}

// makeResumable adds to a new move task what another gateway needs to continue it: the time of the newest message to
// move, the number acked of messages removed before, and the access key with its proof.
func (x *exchange) makeResumable(t *task, acked uint64) error {
	var topic protocol.TopicInfo
	if err := x.ask(protocol.OpTopicDescribe, 0, t.source, nil, &topic); err != nil {
		return err
	}
	t.Resume = &resumption{Runner: t.id, Acked: acked}
	for _, p := range topic.Partitions {
		t.Resume.Newest = max(t.Resume.Newest, p.Newest)
	}
	if x.key != nil {
		t.Resume.KeyID, t.Resume.Proof = x.key.id, t.proof(x.key)
	}
	return nil
}

// keyOf returns the access key with which this gateway can resume a task. ok is false if the task is not resumable, or
// if its key is unknown here or does not match the task's proof. A gateway without keys can resume only tasks that were
// started without one, and then returns a nil key.
func (s *Server) keyOf(t task) (key *accessKey, ok bool) {
	if t.Resume == nil || s.options.Keys == nil {
		return nil, t.Resume != nil && t.Resume.KeyID == ""
	}
	key = s.options.Keys.find(t.Resume.KeyID)
	return key, key != nil && hmac.Equal(t.Resume.Proof, t.proof(key))
}

func (s *Server) canResume(t task) bool {
	_, ok := s.keyOf(t)
	return ok
}

// as calls do with an exchange that belongs to no HTTP request, for background work with the rights of an access key.
// key may be nil.
func (s *Server) as(ctx context.Context, key *accessKey, do func(*exchange) error) error {
	ctx = upstream.ForClient(ctx, "") // the key must not act from the address of whoever caused this
	session := s.enter(key, sessionKey{admin: true}, "")
	defer session.Leave()
	return do(&exchange{Server: s, key: key, session: session, ctx: ctx})
}

// resume continues a queue's newest move task in this gateway if the gateway that ran it has stopped reporting. tasks
// is the queue's list, newest first. The task runs with the access key that started it. It is not resumed yet while
// messages are leased or retrying, and a failure is only logged, since a later call tries again.
func (s *Server) resume(ctx context.Context, tasks []task) {
	if len(tasks) == 0 || !tasks[0].abandoned() {
		return
	}
	t := tasks[0]
	key, ok := s.keyOf(t)
	if !ok {
		return
	}
	err := s.as(ctx, key, func(x *exchange) error {
		letters, err := x.showSubscription(t.source, deadLetterSubscription)
		if err != nil || letters.Counts.Leased+letters.Counts.Retrying > 0 { // it would skip what the lost gateway still holds
			return err
		}
		// The new runner tells the former gateway, should it come back, that the task was taken over.
		t.Resume.Runner = newID(time.Now())
		t.countMoved(t.Resume.Acked, letters.Counts.Acked)
		s.options.Log.Info("resuming an SQS move task", "queue", t.source, "moved", t.Moved)
		return x.startMover(t, t.Resume.Acked, func(t task) error { return x.saveTask(t, nil) })
	})
	if err != nil {
		s.options.Log.Warn("cannot resume an SQS move task", "queue", t.source, "error", err)
	}
}

// searchTasks looks for abandoned move tasks at intervals, until the server stops, so that they are resumed even if no
// client asks about them. The gateway has no rights of its own, so it searches with each access key in turn.
func (s *Server) searchTasks() {
	for pause := firstSearch; concurrent.Sleep(s.stopping, pause) == nil; pause = searchInterval {
		keys, seen := []*accessKey{nil}, map[string]bool{}
		if s.options.Keys != nil {
			keys = slices.Collect(maps.Values(*s.options.Keys.byID.Load()))
		}
		ctx, cancel := context.WithTimeout(s.stopping, searchInterval)
		for _, key := range keys {
			if err := s.as(ctx, key, func(x *exchange) error { return x.searchQueues(seen) }); err != nil {
				s.options.Log.Debug("cannot search for abandoned SQS move tasks", "error", err)
			}
		}
		cancel()
	}
}

// searchQueues resumes the abandoned move tasks of all queues that the user may see. seen has the topics that were
// examined with other access keys, and gets those that this user could examine. An empty topic has nothing to move and
// is skipped.
func (x *exchange) searchQueues(seen map[string]bool) error {
	var ask protocol.TopicList
	for {
		var page protocol.TopicListReply
		if err := x.ask(protocol.OpTopicList, 0, "", &ask, &page); err != nil {
			return err
		}
		for _, topic := range page.Items {
			ask.After = topic.Name
			if seen[topic.Name] || topic.Records == 0 {
				continue
			}
			tasks, err := x.tasksOf(topic.Name) // most errors mean that the topic is no queue
			seen[topic.Name] = !errors.Is(err, protocol.Denied)
			x.resume(x.context(), tasks)
		}
		if !page.More || len(page.Items) == 0 {
			return nil
		}
	}
}
