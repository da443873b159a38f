package queues

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/excerpt"
	"github.com/millrace-mq/millrace/cmd/millrace/internal/status"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/api/jobs"
	"github.com/millrace-mq/millrace/internal/api/opentxn"
	"github.com/millrace-mq/millrace/internal/api/partial"
	"github.com/millrace-mq/millrace/protocol"
)

// PeekOptions select the messages that Peek prints.
type PeekOptions struct {
	Group     string
	State     string // any, ready, leased or retrying
	Most      int64  // messages; 0 = all
	Partition *uint32
}

// peekStates are the states that can be selected.
var peekStates = map[string]protocol.MessageState{
	"any": protocol.StateAny, "ready": protocol.StateReady, "leased": protocol.StateLeased, "retrying": protocol.StateRetrying,
}

// peeked collects messages of a partition, because they are read together.
type peeked struct {
	c     *cli.Call
	cl    *client.Client
	now   time.Time
	out   *cli.RowPrinter // nil with -o json
	items []protocol.PeekItem
	queue string
}

// Peek prints messages from a queue of the topic c.Args[0].
//
// Errors: those of the client.
func Peek(ctx context.Context, c *cli.Call, cl *client.Client, o *PeekOptions) error {
	partitions, err := partitionsOf(ctx, cl, c.Args[0], o.Partition)
	if err != nil {
		return err
	}
	p := peeked{c: c, cl: cl, now: c.Now(), queue: o.Group}
	if c.Output != cli.OutputJSON {
		p.out = c.Rows("message", "state", "attempts", "until", "holder", "key", "value", "error")
	}
	view, err := partial.Look(ctx, cl, c.Args[0])
	if err != nil {
		return err
	}
	left := o.Most
	for _, n := range partitions {
		if view.Skip(c.Args[0], n) {
			continue
		}
		for item, err := range cl.Peek(ctx, c.Args[0], n, o.Group, peekStates[o.State], 0) {
			if err != nil {
				return err
			}
			if p.items = append(p.items, item); len(p.items) == protocol.MaxPeekItems {
				if err := p.show(ctx, n); err != nil {
					return err
				}
			}
			if left--; left == 0 {
				break
			}
		}
		if err := p.show(ctx, n); err != nil {
			return err
		}
		if left == 0 && o.Most > 0 {
			break
		}
	}
	if p.out != nil {
		err = p.out.Flush()
	}
	noteHeld(ctx, c, cl, o.Group)
	return errors.Join(status.Omitted(view), err)
}

// noteHeld names the jobs behind open transactions. The list is valid without the note, so an error only omits it.
func noteHeld(ctx context.Context, c *cli.Call, cl *client.Client, queue string) {
	held, err := opentxn.Held(ctx, cl, c.Args[0], queue)
	if err == nil && held.Messages > 0 {
		c.Notice("Not shown: %s.", held)
	}
}

// partitionsOf lists the partitions of a topic, or the one that was chosen.
func partitionsOf(ctx context.Context, cl *client.Client, topic string, chosen *uint32) ([]uint32, error) {
	if chosen != nil {
		return []uint32{*chosen}, nil
	}
	info, err := cl.DescribeTopic(ctx, topic)
	list := make([]uint32, len(info.Partitions))
	for n := range list {
		list[n] = uint32(n)
	}
	return list, err
}

// show reads and prints what was collected of a partition.
func (p *peeked) show(ctx context.Context, partition uint32) error {
	offsets := make([]uint64, len(p.items))
	for i := range p.items {
		offsets[i] = p.items[i].Offset
	}
	topic := p.c.Args[0]
	lastErrors, err := jobs.LastErrors(ctx, p.cl, topic, partition, p.queue, p.items)
	if err != nil {
		return err
	}
	err = deadletter.ReadAt(ctx, p.cl, topic, partition, offsets, func(i int, r *client.Record) error {
		return p.print(topic, partition, &p.items[i], r, lastErrors[offsets[i]])
	})
	p.items = p.items[:0]
	return err
}

// print shows one message; r is nil when it is gone.
func (p *peeked) print(topic string, partition uint32, item *protocol.PeekItem, r *client.Record, lastError string) error {
	var rec protocol.Record
	if r != nil {
		rec = r.Record
	}
	if p.out != nil {
		until := any(Until{item.At, p.now})
		if p.c.Output == cli.OutputCSV {
			until = TimeText(item.At)
		}
		p.out.Add(protocol.Address{Topic: topic, Partition: partition, Offset: item.Offset}.String(), item.State.String(), item.Attempts,
			until, item.Holder, shown(p.c, rec.Key), shown(p.c, rec.Value), shown(p.c, []byte(lastError)))
		return p.out.Err()
	}
	rec.Offset = item.Offset
	line := record.AppendJSON(nil, topic, partition, &rec)
	line = bytes.TrimSuffix(line, []byte("}\n"))
	if r != nil {
		line = fmt.Appendf(line, `,"lane":%q`, r.Lane)
	}
	line = fmt.Appendf(line, `,"state":%q,"attempts":%d,"until":%q,"holder":`, item.State.String(), item.Attempts, TimeText(item.At))
	line = record.AppendJSONString(line, []byte(item.Holder))
	if lastError != "" {
		line = record.AppendJSONString(append(line, `,"error":`...), bytes.ToValidUTF8([]byte(lastError), []byte("\uFFFD")))
	}
	line = append(line, "}\n"...)
	_, err := p.c.Stdout.Write(line)
	return err
}

// shown formats a key or value for a cell. Only text output truncates it.
func shown(c *cli.Call, b []byte) string {
	if c.Output == cli.OutputCSV {
		text, base := record.TextOrBase64(b)
		return text + base
	}
	return excerpt.FirstLine(string(b), 60)
}
