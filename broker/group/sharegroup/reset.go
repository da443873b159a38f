package sharegroup

import (
	"context"
	"encoding/json"
	"fmt"
	"maps"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// resetLabel holds a replacement while a group's queue is deleted and created again. After a crash between the two,
// the next member would otherwise create the queue at the end of the topic, and skip the backlog.
const resetLabel = "millrace.reset"

// replacement describes the queue that a reset creates. It is stored as JSON.
type replacement struct {
	kafkawire.QueueReset
	Spec   protocol.SubscriptionSpec `json:"spec"`
	Labels settingrules.Labels       `json:"labels"`
}

// reset resets a share group's offsets in one topic, by deleting the group's queue and creating it again at the
// requested offsets, with the same settings and labels. It stores the new queue's description first, so that resume can
// finish the work after a crash. A group that has members is refused with NotEmpty.
func (s *Groups) reset(ctx context.Context, c caller, name string, q kafkawire.QueueReset) (kafkawire.Outcome, error) {
	err := c.require(protocol.RightRead, access.ResourceTopic, q.Topic)
	if err == nil && !c.mayInstead(protocol.RightDelete, name, access.ACLRead) {
		err = c.require(protocol.RightDelete, access.ResourceGroup, name)
	}
	if err != nil {
		return "", err
	}
	if err := s.lock(ctx); err != nil {
		return "", err
	}
	defer s.unlock()
	if err := s.resume(ctx, name); err != nil {
		return "", err
	}
	next, err := s.prepare(ctx, name, q)
	if err != nil {
		return "", err
	}
	if s.members.count(s.broker.Steady(), name) > 0 { // one that joins later finds resetLabel, and waits for the lock
		return kafkawire.NotEmpty, s.resume(ctx, name)
	}
	if err := s.broker.DeleteSubscription(ctx, q.Topic, name); err != nil {
		return "", err
	}
	c.audit(name, "topic "+q.Topic)
	if err := s.create(ctx, next); err != nil { // unlike resume, it fails if a worker has just created the queue
		return "", err
	}
	return kafkawire.OK, s.resume(ctx, name)
}

// prepare checks a reset, and stores the description of the queue that will replace the present one under resetLabel.
// It refuses the reset if the topic or queue was created again since the request was made. The lock is held.
func (s *Groups) prepare(ctx context.Context, name string, q kafkawire.QueueReset) (*replacement, error) {
	t, err := s.broker.Topic(q.Topic)
	if err != nil {
		return nil, err
	}
	info, err := t.Subscription(&protocol.SubscriptionName{Name: name})
	switch {
	case err != nil:
		return nil, err
	case t.ID() != q.TopicID || info.Generation != q.Generation:
		return nil, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("queue %s of topic %s is newer than the request", name, q.Topic)}
	case len(q.Starts) > len(t.Partitions()) || q.Topic == kafkawire.ConfigTopic:
		return nil, badRequest("topic %s cannot be reset in %d partitions", q.Topic, len(q.Starts))
	}
	set, _, err := t.SubscriptionLabels(name)
	if err != nil {
		return nil, err
	}
	next := &replacement{QueueReset: q, Spec: info.Spec, Labels: settingrules.Labels{settingrules.ShareGroup: settingrules.ShareMark(&info.Spec)}}
	maps.Copy(next.Labels, set)
	encoded, err := json.Marshal(next)
	if err != nil {
		return nil, err
	}
	return next, s.store(ctx, name, nil, settingrules.Labels{resetLabel: string(encoded)})
}

func (s *Groups) create(ctx context.Context, r *replacement) error {
	return s.broker.CreateSubscriptionAt(ctx, r.Topic, r.Spec, r.Starts)
}

// finishReset waits for a running reset of the group's offsets, or completes one that was interrupted. A request calls
// it before it looks at the group's queues, which could otherwise seem to be missing.
func (s *Groups) finishReset(ctx context.Context, name string) error {
	stored, err := s.load(name)
	if err != nil || stored[resetLabel] == "" {
		return err
	}
	if err := s.lock(ctx); err != nil {
		return err
	}
	defer s.unlock()
	return s.resume(ctx, name)
}

// resume completes a stored reset that has deleted its queue, and abandons one that has not. The lock is held.
func (s *Groups) resume(ctx context.Context, name string) error {
	stored, err := s.load(name)
	if err != nil || stored[resetLabel] == "" {
		return err
	}
	var r replacement
	if err := json.Unmarshal([]byte(stored[resetLabel]), &r); err != nil {
		return fmt.Errorf("the stored reset of group %q: %w", name, err)
	}
	if err := s.complete(ctx, name, &r); err != nil {
		return err
	}
	return s.store(ctx, name, []string{resetLabel}, nil)
}

// complete does the second half of a reset, which replaces a queue with one that starts elsewhere: it creates the new
// queue, and restores its pause and labels. It can be repeated after a failure. It does nothing if the topic was
// replaced, or the old queue was never removed.
func (s *Groups) complete(ctx context.Context, name string, r *replacement) error {
	b := s.broker
	generation := b.Generation(r.TopicID, name)
	if b.LocalTopic(r.Topic).ID != r.TopicID || generation == r.Generation {
		return nil
	}
	if generation == 0 {
		if err := s.create(ctx, r); err != nil {
			return err
		}
	}
	if r.Spec.Settings.Paused() {
		if err := s.broker.PauseSubscription(ctx, r.Topic, name, true); err != nil {
			return err
		}
	}
	return s.broker.LabelSubscription(ctx, r.Topic, name, nil, r.Labels)
}
