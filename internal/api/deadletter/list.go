package deadletter

import (
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/partial"
	"github.com/millrace-mq/millrace/protocol"
)

// Topics lists the dead-letter topics of a topic's subscriptions, or the topic itself if it holds dead letters.
// origin is the value for Filter.Origin: those topics may also hold letters of other sources.
//
// Errors: those of the client; UnknownTopic when neither is there.
func Topics(ctx context.Context, cl *client.Client, topic string) (topics []string, origin string, err error) {
	if strings.HasSuffix(topic, protocol.DeadLetterSuffix) {
		_, err := cl.DescribeTopic(ctx, topic)
		return []string{topic}, "", err
	}
	list := []string{topic + protocol.DeadLetterSuffix}
	var failed error
	holdsLetters := false
	view, err := partial.Look(ctx, cl, topic)
	if err != nil {
		return nil, "", err
	}
	for s, err := range view.Subscriptions(ctx, cl, topic) { // every partition has all the settings
		if err != nil {
			failed = err // the topic may be gone, and its dead letters still be there
			break
		}
		holdsLetters = holdsLetters || s.Spec.Name == client.DeadLetterSubscription
		if name := s.Spec.DeadLetter; name != "" && name != protocol.NoDeadLetter && !slices.Contains(list, name) {
			list = append(list, name)
		}
	}
	var there []string
	for _, name := range list {
		_, err := cl.DescribeTopic(ctx, name)
		if err == nil {
			there = append(there, name)
		} else if !errors.Is(err, protocol.UnknownTopic) {
			return nil, "", err
		}
	}
	if len(there) == 0 && holdsLetters { // a dead-letter topic under a name of its own
		return []string{topic}, "", nil
	}
	if len(there) == 0 {
		return nil, topic, failed
	}
	return there, topic, nil
}

// Each calls take for every selected letter of the topics that is neither redriven nor dropped. The letter is valid
// during the call.
func Each(ctx context.Context, cl *client.Client, topics []string, f *Filter, take func(*Letter) error) error {
	return EachIn(ctx, cl, new(partial.View), topics, f, take)
}

// EachIn is Each for the partitions that a view does not skip.
func EachIn(ctx context.Context, cl *client.Client, view *partial.View, topics []string, f *Filter, take func(*Letter) error) error {
	for _, topic := range topics {
		info, err := cl.DescribeTopic(ctx, topic)
		if err != nil {
			return err
		}
		for n := range uint32(len(info.Partitions)) {
			if view.Skip(topic, n) {
				continue
			}
			err := EachFrom(ctx, cl, topic, n, 0, f, take)
			if err != nil && !errors.Is(err, protocol.UnknownSubscription) { // without it nothing is waiting there
				return err
			}
		}
	}
	return nil
}

// EachFrom is Each for one partition, from an offset on.
func EachFrom(ctx context.Context, cl *client.Client, topic string, partition uint32, from uint64, f *Filter, take func(*Letter) error) error {
	var offsets []uint64
	read := func() error {
		err := ReadAt(ctx, cl, topic, partition, offsets, func(_ int, r *client.Record) error {
			if r == nil {
				return nil
			}
			if d := Of(r); f.Match(&d) {
				return take(&d)
			}
			return nil
		})
		offsets = offsets[:0]
		return err
	}
	pages := pager{cl: cl, topic: topic, partition: partition, op: protocol.OpDeadLetterList}
	if f.Only != nil {
		for _, offset := range f.Only[place{topic, partition}] {
			if offset < from || offset == protocol.NoStop {
				continue
			}
			page, err := pages.read(ctx, offset, 1)
			if err != nil {
				return err
			}
			if len(page.Items) == 0 || page.Items[0].Offset != offset {
				continue
			}
			const near = 64 // a read of several letters also reads those between them
			if len(offsets) > 0 && offset-offsets[len(offsets)-1] > near {
				if err := read(); err != nil {
					return err
				}
			}
			offsets = append(offsets, offset)
		}
		return read()
	}
	batch := protocol.MaxPeekItems // it grows, so that a caller who stops early has not paid for many more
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
			batch = min(2*batch, 10*protocol.MaxPeekItems)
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

// read returns up to limit letters from an offset on; 0 = a full page.
func (p *pager) read(ctx context.Context, from uint64, limit uint32) (page protocol.PeekReply, err error) {
	ask := protocol.Peek{Partition: p.partition, Name: client.DeadLetterSubscription, State: protocol.StateAny, From: from, Limit: limit}
	err = p.cl.Ask(ctx, p.op, p.topic, &ask, &page)
	if p.op != protocol.OpPeek && (errors.Is(err, protocol.Unsupported) || errors.Is(err, protocol.Denied)) {
		p.op = protocol.OpPeek // for version 0.2.0, and for a user who may read the queue but not describe it
		return p.read(ctx, from, limit)
	}
	if err == nil && page.Next <= from {
		err = &protocol.Error{Code: protocol.BadFrame, Detail: p.op.String() + ": a page does not advance"}
	}
	return page, err
}
