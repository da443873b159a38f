package jobs

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
)

// LetterTopicOf returns the topic for the dead letters of a queue, or "" if it only counts them.
func LetterTopicOf(topic string, queue *protocol.SubscriptionSpec) string {
	if queue.DeadLetter == protocol.NoDeadLetter {
		return ""
	}
	return cmp.Or(queue.DeadLetter, topic+protocol.DeadLetterSuffix)
}

// LetterTopics lists the dead-letter topics of a topic's subscriptions, or the topic itself if it holds dead letters.
// origin is the value for LetterFilter.Origin: those topics may also hold letters of other sources.
//
// Errors: those of the client; UnknownTopic when neither is there.
func LetterTopics(ctx context.Context, cl *client.Client, topic string) (topics []string, origin string, err error) {
	if strings.HasSuffix(topic, protocol.DeadLetterSuffix) {
		_, err := cl.DescribeTopic(ctx, topic)
		return []string{topic}, "", err
	}
	list := []string{topic + protocol.DeadLetterSuffix}
	var failed error
	holdsLetters := false
	view, err := manage.AvailabilityOf(ctx, cl, topic)
	if err != nil {
		return nil, "", err
	}
	// Add the topics that the queues name. Every partition has all the settings, so unavailable ones do not matter.
	for s, err := range view.Subscriptions(ctx, cl, topic) {
		// The topic may be gone while its dead letters are still there, so the error counts only if none are found.
		if err != nil {
			failed = err
			break
		}
		holdsLetters = holdsLetters || s.Spec.Name == client.DeadLetterSubscription
		if name := LetterTopicOf(topic, &s.Spec); name != "" && !slices.Contains(list, name) {
			list = append(list, name)
		}
	}
	var existing []string
	for _, name := range list {
		_, err := cl.DescribeTopic(ctx, name)
		if err == nil {
			existing = append(existing, name)
		} else if !errors.Is(err, protocol.UnknownTopic) {
			return nil, "", err
		}
	}
	// The topic has the queue of dead letters, so it is a dead-letter topic under a name of its own.
	if len(existing) == 0 && holdsLetters {
		return []string{topic}, "", nil
	}
	if len(existing) == 0 {
		return nil, topic, failed
	}
	return existing, topic, nil
}

// LetterSelection is the letters of some topics that are neither redriven nor dropped, and match a filter.
type LetterSelection struct {
	LetterFilter
	Client *client.Client
	View   *manage.Availability // the partitions to leave out
	Topics []string             // that hold the letters
}

// SelectLetters selects among the dead letters of a topic. Its errors are those of LetterTopics.
func SelectLetters(ctx context.Context, cl *client.Client, view *manage.Availability, topic string, f LetterFilter) (s LetterSelection, err error) {
	s = LetterSelection{LetterFilter: f, Client: cl, View: view}
	s.Topics, s.Origin, err = LetterTopics(ctx, cl, topic)
	if err == nil && len(f.Addresses) > 0 {
		s.Only = LocateLetters(ctx, cl, view, s.Topics, slices.Collect(maps.Keys(f.Addresses))...)
	}
	return s, err
}

// WithoutQueue returns the selected topics whose messages are not listed, because they lack the queue of dead letters.
// The broker creates that queue for its own letters, so a program has published those messages.
func (s LetterSelection) WithoutQueue(ctx context.Context) (topics []string) {
	hasMessages := func(p protocol.PartitionInfo) bool { return p.End > p.Start }
	for _, topic := range s.Topics {
		if len(s.View.Unavailable(topic)) > 0 { // the requests would wait for a leader
			continue
		}
		_, err := s.Client.DescribeSubscription(ctx, topic, client.DeadLetterSubscription)
		if !errors.Is(err, protocol.UnknownSubscription) {
			continue
		}
		info, err := s.Client.DescribeTopic(ctx, topic)
		if err == nil && slices.ContainsFunc(info.Partitions, hasMessages) {
			topics = append(topics, topic)
		}
	}
	return topics
}

// Each calls take for the selected letters, until it returns an error. The letter is valid during the call.
func (s LetterSelection) Each(ctx context.Context, take func(*Letter) error) error {
	return s.Examine(ctx, protocol.Address{}, func(d *Letter) error {
		if !s.Match(d) {
			return nil
		}
		return take(d)
	})
}

// Examine is Each for all letters from an address on, including those that do not match.
func (s LetterSelection) Examine(ctx context.Context, from protocol.Address, take func(*Letter) error) error {
	for _, topic := range s.Topics {
		if topic < from.Topic {
			continue
		}
		partitions, err := manage.SelectPartitions(ctx, s.Client, topic, nil)
		if err != nil {
			return err
		}
		for _, n := range partitions {
			if topic == from.Topic && n < from.Partition || s.View.Skip(topic, n) {
				continue
			}
			var offset uint64
			if topic == from.Topic && n == from.Partition {
				offset = from.Offset
			}
			err := s.examinePartition(ctx, topic, n, offset, take)
			if err != nil && !errors.Is(err, protocol.UnknownSubscription) { // without its queue a topic has no waiting letters
				return err
			}
		}
	}
	return nil
}

// examinePartition calls take for the waiting letters of a partition, from an offset on. The queue lists only their
// offsets, so the letters are then read from the topic in batches. With s.Only, it checks just those offsets instead of
// listing all.
func (s LetterSelection) examinePartition(ctx context.Context, topic string, partition uint32, from uint64, take func(*Letter) error) error {
	var offsets []uint64
	var letter Letter // take moves it to the heap, so the letters share it
	// read reads the letters at the collected offsets, passes them to take, and empties the list.
	read := func() error {
		err := ReadAt(ctx, s.Client, topic, partition, offsets, func(_ int, r *client.Record) error {
			if r == nil {
				return nil
			}
			letter = LetterOf(r)
			return take(&letter)
		})
		offsets = offsets[:0]
		return err
	}
	pages := pager{cl: s.Client, topic: topic, partition: partition, op: protocol.OpDeadLetterList}
	if s.Only != nil {
		for _, offset := range s.Only[topicPartition{topic, partition}] {
			if offset < from || offset == protocol.NoStop {
				continue
			}
			page, err := pages.read(ctx, offset, 1)
			if err != nil {
				return err
			}
			if len(page.Items) == 0 || page.Items[0].Offset != offset { // the letter no longer waits
				continue
			}
			// A read of several letters also reads the messages between them, so a distant offset begins a new read.
			const near = 64
			if len(offsets) > 0 && offset-offsets[len(offsets)-1] > near {
				if err := read(); err != nil {
					return err
				}
			}
			offsets = append(offsets, offset)
		}
		return read()
	}
	// Without s.Only, list all letters. The batch starts small and grows, so that a caller who stops early has not paid
	// for many more.
	batch := protocol.MaxPeekItems
	for from != protocol.NoStop {
		page, err := pages.read(ctx, from, 0)
		if err != nil {
			return err
		}
		for _, item := range page.Items {
			offsets = append(offsets, item.Offset)
		}
		from = page.Next
		if len(offsets) >= batch {
			batch = min(2*batch, maxListBatch)
			if err := read(); err != nil {
				return err
			}
		}
	}
	return read()
}

// pager lists the offsets of the waiting letters of a partition.
type pager struct {
	cl        *client.Client
	topic     string
	partition uint32
	op        protocol.Opcode
}

// read lists up to limit waiting letters from an offset on; 0 means a full page. If the broker denies
// DEAD_LETTER_LIST, the pager uses PEEK from then on.
func (p *pager) read(ctx context.Context, from uint64, limit uint32) (page protocol.PeekReply, err error) {
	ask := protocol.Peek{Partition: p.partition, Name: client.DeadLetterSubscription, State: protocol.StateAny, From: from, Limit: limit}
	err = raw.Of(p.cl).Ask(ctx, p.op, p.topic, &ask, &page)
	if p.op != protocol.OpPeek && errors.Is(err, protocol.Denied) {
		p.op = protocol.OpPeek // for a user who may read the queue but not describe it
		return p.read(ctx, from, limit)
	}
	// Callers would otherwise ask for the same page for ever.
	if err == nil && page.Next <= from {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: p.op.String() + ": a page does not advance"}
	}
	return page, err
}
