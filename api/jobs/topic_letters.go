package jobs

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

// This file deletes the dead letters of a topic together with it. They are stored in other topics, and neither fate suits
// everyone: they hold the keys and values of the deleted topic, but a topic that is restored needs them.

// TopicLetters is the dead letters of a topic that is about to be deleted.
type TopicLetters struct {
	Waiting  uint64 `json:"dead_letters" doc:"The letters that are neither redriven nor dropped."`
	OwnTopic string `json:"dead_letter_topic,omitzero" doc:"TOPIC.dlq, if it has messages and nothing else uses it. It is deleted with the letters."`
	Summary  string `json:"summary,omitzero" doc:"What deleting the letters removes. Absent if that is nothing."`

	selection LetterSelection
}

// FindTopicLetters finds the dead letters that a topic has in other topics. After an error, the result has those that
// were found until then.
func FindTopicLetters(ctx context.Context, cl *client.Client, topic string) (l TopicLetters, err error) {
	ctx = binding.Without(ctx) // that of the deletion is for one topic
	err = l.find(ctx, cl, topic)
	waiting := display.Count(l.Waiting, "waiting dead letter")
	switch {
	case l.OwnTopic != "":
		l.Summary = fmt.Sprintf("the topic %s and %s", l.OwnTopic, waiting)
	case l.Waiting > 0:
		l.Summary = waiting
	}
	return l, err
}

func (l *TopicLetters) find(ctx context.Context, cl *client.Client, topic string) (err error) {
	l.selection, err = SelectLetters(ctx, cl, new(manage.Availability), topic, LetterFilter{})
	if holdsLettersItself := l.selection.Origin == ""; err != nil || holdsLettersItself {
		l.selection.Topics = nil
		return err
	}
	for _, holder := range l.selection.Topics {
		view, err := manage.AvailabilityOf(ctx, cl, holder)
		if err != nil {
			return err
		}
		if view.SkipAll(holder) { // reading would wait for a leader
			return view.Err()
		}
	}
	err = l.selection.Each(ctx, func(*Letter) error {
		l.Waiting++
		return nil
	})
	own := topic + protocol.DeadLetterSuffix
	if err != nil || !slices.Contains(l.selection.Topics, own) {
		return err
	}
	exclusive, err := holdsOnlyLettersOf(ctx, cl, own, topic)
	if exclusive {
		l.OwnTopic = own
	}
	return err
}

// Delete drops the waiting letters, and deletes OwnTopic unless something else has begun to use it. It is called once the
// topic is deleted, so that no further letter arrives. It returns a sentence about each topic that stays.
func (l *TopicLetters) Delete(ctx context.Context) (notes []string, err error) {
	ctx = binding.Without(ctx)
	for _, holder := range l.selection.Topics {
		deleted, err := l.deleteIfOwn(ctx, holder)
		var dropped uint64
		if err == nil && !deleted {
			dropped, err = l.dropFrom(ctx, holder)
		}
		if err != nil {
			return notes, fmt.Errorf("%s is deleted, but its dead letters in %s are not: %w", l.selection.Origin, holder, err)
		}
		if dropped > 0 {
			notes = append(notes, fmt.Sprintf("Dropped %s. The topic %s stays, and stores dropped letters until its retention removes them.",
				display.Count(dropped, "dead letter"), holder))
		}
	}
	return notes, nil
}

// deleteIfOwn deletes holder if that is OwnTopic. It checks that again, because the user may have taken long to confirm.
func (l *TopicLetters) deleteIfOwn(ctx context.Context, holder string) (deleted bool, err error) {
	if holder != l.OwnTopic {
		return false, nil
	}
	cl := l.selection.Client
	bound, err := binding.Observe(ctx, raw.Of(cl), protocol.OpTopicDelete, holder, "")
	if err != nil {
		return false, err
	}
	if exclusive, err := holdsOnlyLettersOf(ctx, cl, holder, l.selection.Origin); !exclusive {
		return false, err
	}
	return true, cl.DeleteTopic(bound, holder)
}

// dropFrom drops the topic's waiting letters in holder, and no others.
func (l *TopicLetters) dropFrom(ctx context.Context, holder string) (dropped uint64, err error) {
	selection := l.selection
	selection.Topics = []string{holder}
	tally, err := selection.Count(ctx, 0)
	if err != nil {
		return 0, err
	}
	stats, err := tally.Move(ctx, false, client.RedriveOptions{})
	return stats.Redriven, err
}

// holdsOnlyLettersOf reports whether holder has messages, all of them are dead letters of source, and nothing else uses it.
func holdsOnlyLettersOf(ctx context.Context, cl *client.Client, holder, source string) (bool, error) {
	hasMessages := false
	for r, err := range cl.Read(ctx, holder, client.From(protocol.Start), client.Until(protocol.End), client.IncludeQueueOnly()) {
		// Retention has left a gap, so it is at work, and will remove the rest once the letters are dropped.
		if errors.Is(err, protocol.OffsetOutOfRange) {
			return false, nil
		}
		if err != nil || LetterOf(r).Origin.Topic != source {
			return false, err
		}
		hasMessages = true
	}
	if !hasMessages {
		return false, nil
	}
	if used, err := usedByAQueue(ctx, cl, holder, source); used || err != nil {
		return false, err
	}
	read, err := readByAGroup(ctx, cl, holder)
	return !read && err == nil, err
}

// usedByAQueue reports whether a queue other than that for redrives reads holder, or a queue of another topic than source
// sends its letters there. It sees only the topics that the user may describe.
func usedByAQueue(ctx context.Context, cl *client.Client, holder, source string) (bool, error) {
	view, err := manage.AvailabilityOf(ctx, cl, "")
	if err != nil {
		return false, err
	}
	for t, err := range cl.Topics(ctx) {
		if err != nil {
			return false, err
		}
		if t.Name == source {
			continue
		}
		for q, err := range view.Subscriptions(ctx, cl, t.Name) {
			if errors.Is(err, protocol.UnknownTopic) || errors.Is(err, protocol.Denied) {
				break
			}
			if err != nil {
				return false, err
			}
			reads := t.Name == holder && q.Spec.Name != client.DeadLetterSubscription
			if reads || LetterTopicOf(t.Name, &q.Spec) == holder {
				return true, nil
			}
		}
	}
	return false, nil
}

// readByAGroup reports whether a group that the user may describe has members or offsets in the topic.
func readByAGroup(ctx context.Context, cl *client.Client, topic string) (bool, error) {
	for g, err := range cl.Groups(ctx) {
		var info protocol.GroupInfo
		if err == nil {
			info, err = cl.DescribeGroup(ctx, g.Name)
		}
		if errors.Is(err, protocol.Denied) {
			continue
		}
		if err != nil {
			return false, err
		}
		if slices.ContainsFunc(info.Partitions, func(p protocol.GroupOwnership) bool { return p.Topic == topic }) {
			return true, nil
		}
	}
	return false, nil
}
