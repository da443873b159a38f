package partition

import (
	"encoding/binary"
	"errors"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/internal/broker/budget"
	"github.com/millrace-mq/millrace/internal/broker/cron"
	"github.com/millrace-mq/millrace/internal/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/internal/message/activity"
	"github.com/millrace-mq/millrace/internal/message/cronwire"
	"github.com/millrace-mq/millrace/protocol"
)

// cronState is a partition's part in recurring schedules. Its methods require state.mu.
type cronState struct {
	part *Partition // immutable

	// guarded by state.mu
	table      cron.Table           // only in CronPartition
	chunks     []checkpoint.ChunkID // in which the table is saved
	accepted   uint64               // the highest ticket of an occurrence that was appended here
	offset     int64                // state.offset at the last step
	owners     *cron.Owners         // the server's at the last step
	fullAt     uint64               // the end offset when max_backlog last refused occurrences; 0 once any were appended
	quietUntil int64                // steady time until which no further refusal of an owner is logged

	// written under state.mu
	schedules, blocked atomic.Int64
}

// reset empties the state before a replay.
func (c *cronState) reset() {
	c.table.Reset()
	c.table.Bind(c.part.topic.Name(), &c.part.rt.cron.owners)
	c.accepted, c.chunks = 0, nil
}

func (c *cronState) used() bool { return c.table.Used() || c.accepted != 0 }

// appendSnapshot encodes the checkpoint section of a table without chunks: accepted u64 | table.
func (c *cronState) appendSnapshot(dst []byte) []byte {
	if !c.used() || len(c.chunks) > 0 {
		return dst
	}
	return c.table.AppendSnapshot(binary.BigEndian.AppendUint64(dst, c.accepted))
}

func (c *cronState) restore(b []byte) error {
	if len(b) < 8 {
		return checkpoint.ErrFormat
	}
	c.accepted = binary.BigEndian.Uint64(b)
	return c.table.Restore(b[8:])
}

// replay applies a CRON or CRON_FIRE record.
func (c *cronState) replay(f protocol.Frame) error {
	if f.Opcode() == protocol.ControlCron {
		var r cronwire.Record
		err := r.Decode(f.Body())
		if err == nil {
			c.table.Apply(&r, f.Index())
		}
		return err
	}
	var r cronwire.FireRecord
	err := r.Decode(f.Body())
	if err == nil {
		c.table.ApplyFire(&r, f.Index())
	}
	return err
}

// changed sets the gauges and hands pending occurrences to RunCron.
func (c *cronState) changed(now int64) {
	schedules, blocked := c.table.Counts(now)
	c.schedules.Store(int64(schedules))
	c.blocked.Store(int64(blocked))
	c.part.memory.Set(budget.Schedules, c.table.Bytes())
	if schedules > 0 {
		c.part.rt.cron.pending.Put(c.part)
	}
}

func (c *cronState) routing() cron.Routing {
	s := c.part.topic.Settings()
	return cron.Routing{Partitions: uint32(s.Partitions), KeyHash: s.KeyHash}
}

// write appends and applies a CRON record.
func (c *cronState) write(r *cronwire.Record, now int64) (index uint64, err error) {
	if err := c.part.rt.RaiseFormat(); err != nil {
		return 0, c.part.served.At(err)
	}
	if index, err = c.part.appendControl(protocol.ControlCron, r.AppendTo(nil)); err != nil {
		return 0, err
	}
	c.noteSkipped(cronwire.FireRecord{Name: r.Spec.Name, Skipped: c.table.Apply(r, index)})
	c.changed(now)
	return index, nil
}

// list describes one schedule, or a page of them.
func (c *cronState) list(m *cronwire.List, now int64) (cronwire.ListReply, error) {
	if m.Name == "" {
		return c.table.Page(m.After, now, c.routing(), int(m.Times)), nil
	}
	info, err := c.table.Describe(m.Name, now, c.routing(), int(m.Times))
	return cronwire.ListReply{Items: []cronwire.Info{info}}, err
}

// step fires the schedules that are due, and reports whether more are.
func (c *cronState) step(now, offset int64) (more bool, err error) {
	if c.offset != offset {
		c.offset = offset
		c.table.RetryNow()
	}
	err = c.fireDue(now, "")
	return err == nil && c.table.Next() <= now, err
}

// fireDue appends and applies the CRON_FIRE records of one schedule, or with an empty name of any.
func (c *cronState) fireDue(now int64, name string) error {
	due, refused := c.table.Due(now, c.routing(), name)
	if refused != nil {
		c.noteRefused(refused)
		c.changed(now)
	}
	if len(due) == 0 {
		return nil
	}
	bodies := make([][]byte, len(due))
	for i := range due {
		bodies[i] = due[i].AppendTo(nil)
	}
	last, err := c.part.appendControl(protocol.ControlCronFire, bodies...)
	if err != nil {
		return err
	}
	boundary.Reached("cron-fired")
	for i := range due {
		c.table.ApplyFire(&due[i], last-uint64(len(due)-1-i))
	}
	c.noteSkipped(due...)
	c.changed(now)
	return nil
}

// noteSkipped counts skipped occurrences. After an outage all schedules have some, so it logs only a few of each step.
func (c *cronState) noteSkipped(records ...cronwire.FireRecord) {
	const mostLogged = 10
	skipping := 0
	for _, r := range records {
		if r.Skipped == 0 {
			continue
		}
		c.part.rt.Counts.CronSkipped.Add(r.Skipped)
		c.part.intake.add(activity.Skipped, r.Skipped)
		if skipping++; skipping <= mostLogged {
			c.part.rt.Log.Warn("a recurring schedule skipped occurrences", "topic", c.part.topic.Name(), "schedule", r.Name, "skipped", r.Skipped)
		}
	}
	if skipping > mostLogged {
		c.part.rt.Log.Warn("more recurring schedules skipped occurrences", "topic", c.part.topic.Name(), "schedules", skipping-mostLogged)
	}
}

func (c *cronState) noteRefused(why error) {
	if now := c.part.rt.Clock.Steady(); now >= c.quietUntil && !errors.Is(why, errNoServer) {
		c.quietUntil = now + int64(time.Minute)
		c.part.rt.Log.Warn("recurring schedules wait because of their owner's rights or quota", "topic", c.part.topic.Name(), "error", why)
	}
}
