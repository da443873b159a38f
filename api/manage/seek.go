package manage

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Seek is a move of a group's offsets in one topic, for the command line and the HTTP API.
type Seek struct {
	Moves []protocol.SeekItem

	group, topic string
	to           []protocol.OffsetsItem
	starts       map[uint32]uint64 // the first retained offset of each partition
}

// PreviewSeek resolves the positions of a seek, and changes nothing.
func PreviewSeek(ctx context.Context, cl *client.Client, group, topic string,
	to []protocol.OffsetsItem) (*Seek, error) {
	moves, err := cl.SeekGroup(ctx, group, topic, to, true)
	if err != nil {
		return nil, err
	}
	toStart := make([]protocol.OffsetsItem, len(to))
	for i, it := range to {
		toStart[i] = protocol.OffsetsItem{Partition: it.Partition, Position: protocol.Start}
	}
	starts, err := cl.SeekGroup(ctx, group, topic, toStart, true) // describing the topic would need another right
	if err != nil {
		return nil, err
	}
	s := &Seek{Moves: moves, group: group, topic: topic, to: slices.Clone(to), starts: make(map[uint32]uint64)}
	for _, it := range starts {
		s.starts[it.Partition] = it.After
	}
	return s, nil
}

// Apply moves the group to the previewed offsets, so that a position such as the end does not skip what has arrived
// since.
func (s *Seek) Apply(ctx context.Context, cl *client.Client) error { return s.repeat(ctx, cl, false) }

// Refresh reads the group's offsets again, which its members may have advanced. The previewed offsets stay.
func (s *Seek) Refresh(ctx context.Context, cl *client.Client) error { return s.repeat(ctx, cl, true) }

// repeat sends the seek with the previewed offsets. The start is resolved again, because retention may have removed
// its offset.
func (s *Seek) repeat(ctx context.Context, cl *client.Client, preview bool) (err error) {
	for i := range min(len(s.to), len(s.Moves)) {
		s.to[i].Position = protocol.At(s.Moves[i].After)
		if s.Moves[i].After == s.starts[s.to[i].Partition] {
			s.to[i].Position = protocol.Start
		}
	}
	s.Moves, err = cl.SeekGroup(ctx, s.group, s.topic, s.to, preview)
	return err
}

// Distance returns at most how many messages the group reads again, and how many it skips. It counts offsets. A group
// without a commit is taken to be at the partition's start, as for its lag.
func (s *Seek) Distance() (repeated, skipped uint64) {
	for _, m := range s.Moves {
		before := s.starts[m.Partition]
		if m.Before != protocol.NoStop {
			before = max(before, m.Before)
		}
		repeated += before - min(before, m.After)
		skipped += m.After - min(before, m.After)
	}
	return repeated, skipped
}
