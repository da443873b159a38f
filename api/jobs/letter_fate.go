package jobs

import (
	"bytes"
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// LetterFate is what has become of a dead letter.
type LetterFate struct {
	Letter protocol.Address
	State  string // waiting, redriven, dropped, or settled if it was not said how
	At     uint64 // when it stopped waiting, ns since 1970
	Copy   string // the address of the redriven message

	movedTo string // the topic of the copy, if a transaction made it and so recorded no address
}

// LetterFates finds the dead letters that the trace of one message mentions, and returns what has become of them, by
// subscription. It omits letters that it cannot read, whatever the reason, so that the message can be traced without
// them. mayRead spares requests that would be denied.
func LetterFates(ctx context.Context, cl *client.Client, topic string, partition uint32, trace []protocol.TraceEvent, mayRead func(topic string) bool) map[string]LetterFate {
	fates := map[string]LetterFate{}
	for _, d := range deathsIn(trace, topic, partition) {
		// The queue has given the message up, but its letter is not stored yet.
		if d.dead.IsZero() {
			continue
		}
		view, _ := manage.AvailabilityOf(ctx, cl, "") // after an error, it skips nothing
		// The default dead-letter topic stands in if the queue cannot be described, for example because it was deleted.
		letterTopic := topic + protocol.DeadLetterSuffix
		if info, err := view.DescribeSubscription(ctx, cl, topic, d.subscription); err == nil {
			letterTopic = cmp.Or(LetterTopicOf(topic, &info.Spec), letterTopic)
		}
		if !mayRead(letterTopic) {
			continue
		}
		if fate, err := d.find(ctx, cl, view, letterTopic); err == nil && fate.State != "" {
			// An atomic redrive records only the topic of its copy, so the copy has to be searched for.
			if fate.movedTo != "" && mayRead(fate.movedTo) {
				fate.Copy = findCopy(ctx, cl, view, fate)
			}
			fates[d.subscription] = fate
		}
	}
	return fates
}

// FindLetter looks in the dead-letter topic letterTopic for the letter that a subscription made of the message at origin. It
// returns the zero LetterFate if there is none. The message's trace normally tells when the letter was stored. Without that,
// FindLetter searches all letters since the message was published.
func FindLetter(ctx context.Context, cl *client.Client, letterTopic string, origin protocol.Address, subscription string) (LetterFate, error) {
	// An error is ignored, because the search below works without the trace.
	trace, _ := Events(ctx, cl, origin)
	trace = slices.DeleteFunc(trace, func(e protocol.TraceEvent) bool { return e.Subscription != subscription })
	if len(trace) > 0 {
		switch deaths := deathsIn(trace, origin.Topic, origin.Partition); trace[len(trace)-1].Kind {
		// The letter is still being written, so the trace has no time for it yet.
		case protocol.TraceDying:
		case protocol.TraceDead:
			if len(deaths) > 0 {
				return deaths[len(deaths)-1].find(ctx, cl, new(manage.Availability), letterTopic)
			}
		default: // the message is not dead
			return LetterFate{}, nil
		}
	}
	// Read the message itself, and search the letters since its time for one with its content.
	var published time.Time
	var value []byte
	err := ReadAt(ctx, cl, origin.Topic, origin.Partition, []uint64{origin.Offset}, func(_ int, r *client.Record) error {
		if r != nil {
			published, value = time.Unix(0, int64(r.Timestamp)), bytes.Clone(r.Value)
		}
		return nil
	})
	if err != nil || published.IsZero() {
		return LetterFate{}, err
	}
	ask := searchFor(origin, protocol.Since(published.Add(-clockSkew)), protocol.End)
	return findFate(ctx, cl, new(manage.Availability), letterTopic, ask, func(d Letter) bool {
		// A deleted topic may have had a message at the same address, so the time and the content must match too.
		sameMessage := !d.DiedAt().Before(published) && bytes.Equal(d.Record.Value, value)
		return d.Origin == origin && d.Subscription == subscription && sameMessage
	})
}

// findFate searches the partitions of the dead-letter topic letterTopic for a letter. ask selects candidates by a header,
// and their traces show how each was settled. The candidates are then read, because only matches can tell the right
// one. It returns the fate of the newest match in the first partition that has one.
func findFate(ctx context.Context, cl *client.Client, view *manage.Availability, letterTopic string, ask protocol.Trace, matches func(Letter) bool) (fate LetterFate, err error) {
	info, err := cl.DescribeTopic(ctx, letterTopic)
	for ask.Partition = 0; err == nil && fate.State == "" && int(ask.Partition) < len(info.Partitions); ask.Partition++ {
		if view.Skip(letterTopic, ask.Partition) {
			continue
		}
		err = eachCandidate(ctx, cl, letterTopic, ask, func(d Letter, end protocol.TraceEvent) {
			if matches(d) {
				fate = fateOf(d.Address, end)
			}
		})
	}
	return fate, err
}

// eachCandidate reads the letters that ask finds in one partition, and passes each with the event that has settled it
// in the dead-letter queue, if there is one.
func eachCandidate(
	ctx context.Context, cl *client.Client, topic string, ask protocol.Trace, take func(Letter, protocol.TraceEvent),
) error {
	settling := []protocol.TraceEventKind{
		protocol.TraceAcked, protocol.TraceExpired, protocol.TraceCancelled, protocol.TraceDead,
	}
	var offsets []uint64
	ends := map[uint64]protocol.TraceEvent{}
	for e, err := range cl.Trace(ctx, topic, ask) {
		switch {
		case err != nil:
			return err
		case e.Kind == protocol.TracePublished:
			offsets = append(offsets, e.Offset)
		case e.Subscription == client.DeadLetterSubscription && slices.Contains(settling, e.Kind):
			ends[e.Offset] = e
		}
	}
	return ReadAt(ctx, cl, topic, ask.Partition, offsets, func(i int, r *client.Record) error {
		if r != nil { // otherwise it is gone or damaged
			take(LetterOf(r), ends[offsets[i]])
		}
		return nil
	})
}

// fateOf derives a letter's fate from the trace event that settled it; the zero event means that it still waits. A
// redrive or drop records what it did in the reason of its ack: the copy's address or, in a transaction, only its
// topic.
func fateOf(letter protocol.Address, end protocol.TraceEvent) LetterFate {
	fate := LetterFate{Letter: letter, State: "settled", At: end.At}
	address, redriven := strings.CutPrefix(end.Reason, jobwire.ReasonRedriven)
	_, invalid := protocol.ParseAddress(address)
	switch {
	case end.At == 0:
		fate.State = "waiting"
	case end.Reason == jobwire.ReasonDropped:
		fate.State = "dropped"
	case redriven && invalid == nil:
		fate.State, fate.Copy = "redriven", address
	case redriven && protocol.ValidTopic(address) == nil:
		fate.State, fate.movedTo = "redriven", address
	}
	return fate
}
