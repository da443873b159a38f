package peer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

// Large is the growth whose data outlive a run.
const Large = "GiB"

// Growths are the quantities that the growth benchmark increases, and their sizes.
var Growths = []struct {
	Of      string
	Amounts []int
}{
	{"partitions", []int{1, 10, 100, 1000}},
	{"partitions, unflushed", []int{1, 1000}},
	{Large, []int{1, 100}},
	{"segments", []int{1, 1000}},
	{"groups", []int{1, 100, 10_000}},
}

// Grown returns a millrace that has the given amount of a quantity once it is prepared. Messages go to all
// partitions in turn; Read returns those published after preparation.
//
// Data that takes minutes to create is kept below dir for the next call, and is scaled down by scale.
func Grown(of string, amount int, dir string, scale float64) Peer {
	p := newMillrace()
	switch of {
	case "partitions, unflushed":
		p.env = noFlushes
		fallthrough
	case "partitions":
		p.partitions = amount
		p.grow = func(p *millracePeer) error {
			producer, err := p.producer()
			if err != nil {
				return err
			}
			return p.touch(producer)
		}
	case Large:
		p.data = filepath.Join(dir, fmt.Sprintf("%d-GiB", amount))
		p.grow = func(p *millracePeer) error { return p.growBytes(amount, max(smallSegment, int(min(scale, 1)*(1<<30)))) }
	case "segments":
		p.grow = func(p *millracePeer) error { return p.growSegments(amount) }
	case "groups":
		p.grow = func(p *millracePeer) error { return p.growGroups(amount) }
	}
	return p
}

// touch sends a message to each partition, so that files and handles are open before the measurement. With 1,000
// partitions, three million messages are only 30 batches each.
func (p *millracePeer) touch(producer *client.Producer) error {
	for i := range uint32(p.partitions) {
		if err := producer.Async(client.Message{Topic: millraceTopic, Partition: client.Partition(i), Value: []byte("hello")}, nil); err != nil {
			return err
		}
	}
	p.first++
	return producer.Flush(context.Background())
}

const smallSegment = 64 << 10 // the least that a topic may have

// growSegments seals segments of the minimum size, and then restores the usual size.
func (p *millracePeer) growSegments(n int) error {
	c, err := p.open()
	if err != nil {
		return err
	}
	ctx := context.Background()
	before, err := c.AlterTopic(ctx, millraceTopic, protocol.TopicSettings{{ID: protocol.SettingSegmentBytes, Value: smallSegment}})
	if err != nil {
		return err
	}
	producer, err := c.NewProducer()
	if err != nil {
		return err
	}
	value := make([]byte, smallSegment/4)
	for info := before; len(info.Partitions) == 0 || int(info.Partitions[0].Segments) < n; {
		for range 4 {
			if _, err := producer.Send(ctx, client.Message{Topic: millraceTopic, Value: value}); err != nil {
				return err
			}
			p.first++
		}
		if info, err = c.DescribeTopic(ctx, millraceTopic); err != nil {
			return err
		}
	}
	usual := protocol.SettingSegmentBytes.Spec().Default
	_, err = c.AlterTopic(ctx, millraceTopic, protocol.TopicSettings{{ID: protocol.SettingSegmentBytes, Value: usual}})
	return err
}

// growBytes publishes until the topic has n times segment bytes, in frames that get an index entry each. The broker
// makes all of it; the disk holds the indexes and the last segments.
func (p *millracePeer) growBytes(n, segment int) error {
	c, err := p.open()
	if err != nil {
		return err
	}
	send, flush, err := p.Stream(0)
	if err != nil {
		return err
	}
	ctx, frame := context.Background(), [][]byte{make([]byte, 16<<10)}
	info, err := c.AlterTopic(ctx, millraceTopic, protocol.TopicSettings{{ID: protocol.SettingSegmentBytes, Value: uint64(segment)}})
	if err != nil {
		return err
	}
	for range n + 1 {
		if info, err = c.DescribeTopic(ctx, millraceTopic); err != nil {
			return err
		}
		p.first = info.Partitions[0].End
		if info.Partitions[0].Bytes >= uint64(n)*uint64(segment) {
			return nil
		}
		for left := segment; left > 0 && err == nil; left -= len(frame[0]) {
			err = send(frame)
		}
		if err := errors.Join(err, flush(), punchHoles(p.data)); err != nil {
			return err
		}
	}
	return fmt.Errorf("the topic keeps %d bytes of %d times %d", info.Partitions[0].Bytes, n, segment)
}

// punchHoles makes the segments of the topic sparse, but for the last two. A broker that read one would find damage.
func punchHoles(data string) error {
	names, err := filepath.Glob(filepath.Join(data, "topics", "*", "*", "*.wal"))
	if len(names) == 0 {
		return errors.Join(err, fmt.Errorf("no segments in %s", data))
	}
	for _, name := range names[:max(0, len(names)-2)] {
		info, err := os.Stat(name)
		if err != nil {
			return err
		}
		if err := errors.Join(os.Truncate(name, 0), os.Truncate(name, info.Size())); err != nil {
			return err
		}
	}
	return nil
}

// growGroups commits a position in the topic for each of n groups.
func (p *millracePeer) growGroups(n int) error {
	c, err := p.open()
	if err != nil {
		return err
	}
	ctx := context.Background()
	if _, err := c.CreateTopic(ctx, millraceTopic, nil, true); err != nil {
		return err
	}
	for i := range n {
		if err := c.CommitGroup(ctx, fmt.Sprintf("group-%d", i), millraceTopic, map[uint32]uint64{0: 0}); err != nil {
			return err
		}
	}
	return nil
}
