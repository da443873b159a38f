package jobs

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// clockSkew widens the search for a letter, which another node may have stamped.
const clockSkew = time.Minute

// death is when a queue gave up a message, according to its trace. The letter was stored between the two times.
type death struct {
	origin       protocol.Address
	subscription string
	dying, dead  time.Time // dead is zero while the letter is being written
}

// deathsIn finds in the trace of one message each time that a queue gave it up. A death has two events, one when the
// queue decides it and one when the dead letter is stored, and deathsIn pairs them. Their times bound the search for
// the letter.
func deathsIn(trace []protocol.TraceEvent, topic string, partition uint32) (list []death) {
	for _, e := range trace {
		at := time.Unix(0, int64(e.At))
		switch e.Kind {
		case protocol.TraceDying:
			origin := protocol.Address{Topic: topic, Partition: partition, Offset: e.Offset}
			list = append(list, death{origin: origin, subscription: e.Subscription, dying: at})
		case protocol.TraceDead:
			i := slices.IndexFunc(list, func(d death) bool { return d.subscription == e.Subscription && d.dead.IsZero() })
			if i >= 0 {
				list[i].dead = at
			}
		}
	}
	return list
}

// Events returns the events of a message.
func Events(ctx context.Context, cl *client.Client, a protocol.Address) (trace []protocol.TraceEvent, err error) {
	for e, err := range cl.Trace(ctx, a.Topic, protocol.Trace{Partition: a.Partition, Offset: a.Offset}) {
		if err != nil {
			return nil, err
		}
		trace = append(trace, e)
	}
	return trace, nil
}

// matches reports whether a letter is of this death. A trace gives a removed queue a number in place of its name.
func (d *death) matches(letter Letter) bool {
	sameQueue := letter.Subscription == d.subscription || strings.HasPrefix(d.subscription, "#")
	return letter.Origin == d.origin && letter.Group == "" && sameQueue
}

// find looks for the letter in the topics, and returns the zero LetterFate if there is none. The letter is usually stored just
// before the queue records the end, so the search starts there and widens.
func (d *death) find(ctx context.Context, cl *client.Client, view *manage.Availability, topics ...string) (LetterFate, error) {
	if d.dead.IsZero() {
		return LetterFate{}, nil
	}
	earliest := d.dying.Add(-clockSkew)
	for margin := time.Millisecond; ; margin *= 4 {
		from, to := d.dead.Add(-margin), protocol.Since(d.dead.Add(min(margin, clockSkew)))
		widest := !from.After(earliest)
		if widest {
			from = earliest
		}
		for _, topic := range topics {
			fate, err := findFate(ctx, cl, view, topic, searchFor(d.origin, protocol.Since(from), to), d.matches)
			if err != nil || fate.State != "" {
				return fate, err
			}
		}
		if widest {
			return LetterFate{}, nil
		}
	}
}

// searchFor returns a trace request that finds dead letters by the offset of their original message, which each letter
// has in a header. Letters from other topics or partitions can have the same offset, so the caller must check the
// results.
func searchFor(origin protocol.Address, from, to protocol.Position) protocol.Trace {
	return protocol.Trace{Kind: protocol.TraceHeader, Name: jobwire.HeaderOriginOffset, Value: strconv.FormatUint(origin.Offset, 10), From: from, To: to}
}

// LetterLocations are the offsets of some letters, in ascending order for each partition of a dead-letter topic.
type LetterLocations map[topicPartition][]uint64

// allow reports whether a letter is one of them. Nil allows all.
func (l LetterLocations) allow(letter protocol.Address) bool {
	_, found := slices.BinarySearch(l[topicPartition{letter.Topic, letter.Partition}], letter.Offset)
	return l == nil || found
}

type topicPartition struct {
	topic     string
	partition uint32
}

// LocateLetters finds where some letters are, so that a selection by address need not read all letters. Each address is that
// of a letter in the topics, or of its original message. It returns nil if the trace of an original message does not
// lead to its letters, for example because retention has removed the message. Only reading all letters can then tell.
func LocateLetters(ctx context.Context, cl *client.Client, view *manage.Availability, topics []string, addresses ...protocol.Address) LetterLocations {
	found := LetterLocations{}
	for _, a := range addresses {
		letters := []protocol.Address{a}
		if !slices.Contains(topics, a.Topic) {
			letters = lettersOf(ctx, cl, view, topics, a)
		}
		if len(letters) == 0 {
			return nil
		}
		for _, letter := range letters {
			at := topicPartition{letter.Topic, letter.Partition}
			found[at] = append(found[at], letter.Offset)
		}
	}
	for at, offsets := range found {
		slices.Sort(offsets)
		found[at] = slices.Compact(offsets)
	}
	return found
}

// lettersOf returns the addresses of the dead letters of a message: one for each time that a queue gave it up, according
// to its trace, and those of groups. Unless it finds all of them, it returns nil, so that the caller falls back to
// reading all letters.
func lettersOf(ctx context.Context, cl *client.Client, view *manage.Availability, topics []string, origin protocol.Address) (letters []protocol.Address) {
	if slices.Contains(view.Unavailable(origin.Topic), origin.Partition) {
		return nil
	}
	trace, err := Events(ctx, cl, origin)
	if err != nil {
		return nil
	}
	for _, d := range deathsIn(trace, origin.Topic, origin.Partition) {
		fate, err := d.find(ctx, cl, view, topics...)
		if found := err == nil && fate.State != ""; !found {
			return nil
		}
		if slices.Contains(letters, fate.Letter) { // two searches have found the same letter, so one letter is missing
			return nil
		}
		letters = append(letters, fate.Letter)
	}
	topic := settingrules.DefaultDeadLetter(origin.Topic)
	if !slices.Contains(topics, topic) {
		return letters
	}
	ofGroups, err := groupLettersOf(ctx, cl, view, topic, origin, trace)
	if err != nil {
		return nil
	}
	return append(letters, ofGroups...)
}

// groupLettersOf returns the addresses of the letters that groups have made of a message, in the dead-letter topic
// topic. They leave nothing in its trace, so if the partition has a group, all letters since the message are searched.
// An older letter belongs to a deleted topic of the same name.
func groupLettersOf(
	ctx context.Context, cl *client.Client, view *manage.Availability, topic string, origin protocol.Address,
	trace []protocol.TraceEvent,
) (letters []protocol.Address, err error) {
	var readers jobwire.Readers
	others := jobwire.OtherReaders{Partition: origin.Partition}
	err = raw.Of(cl).Ask(ctx, protocol.OpOtherReaders, origin.Topic, &others, &readers)
	if err != nil || readers.Group == "" {
		return nil, err
	}
	first := slices.IndexFunc(trace, func(e protocol.TraceEvent) bool { return e.At != 0 })
	if first < 0 {
		return nil, errNoTime
	}
	published := time.Unix(0, int64(trace[first].At))
	partitions, err := manage.SelectPartitions(ctx, cl, topic, nil)
	if err != nil {
		return nil, err
	}
	collect := func(d Letter, _ protocol.TraceEvent) {
		if d.Origin == origin && d.Group != "" && !d.DiedAt().Before(published) {
			letters = append(letters, d.Address)
		}
	}
	ask := searchFor(origin, protocol.Since(published.Add(-clockSkew)), protocol.End)
	for _, ask.Partition = range partitions {
		if view.Skip(topic, ask.Partition) {
			continue
		}
		if err := eachCandidate(ctx, cl, topic, ask, collect); err != nil {
			return nil, err
		}
	}
	return letters, nil
}

var errNoTime = errors.New("the trace does not say when the message was published")
