package cron

import (
	"encoding/binary"
	"errors"
	"time"

	"github.com/millrace-mq/millrace/broker/boundary"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/memory/budget"
	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// State is a partition's part in recurring schedules.
type State struct {
	service       *Service
	appendControl AppendControl

	Table      cronstate.Table      // only in partition 0
	chunks     []checkpoint.ChunkID // in which the table is saved
	accepted   uint64               // the highest ticket of an occurrence that was appended here
	offset     int64                // Locked.ClockOffset at the last step
	owners     *cronstate.Owners    // the server's at the last step
	fullAt     uint64               // the end offset when max_backlog last refused occurrences; 0 once any were appended
	quietUntil int64                // steady time until which no further refusal of an owner is logged
}

// Reset empties the state before a replay.
func (c *State) Reset() {
	c.Table.Reset()
	c.Table.Bind(c.service.log.Topic.Name(), &c.service.publisher.owners)
	c.accepted, c.chunks = 0, nil
}

// Used reports whether there is anything to save.
func (c *State) Used() bool { return c.Table.Used() || c.accepted != 0 }

// AppendSnapshot encodes the checkpoint section of a table without chunks: accepted u64 | table.
func (c *State) AppendSnapshot(dst []byte) []byte {
	if !c.Used() || len(c.chunks) > 0 {
		return dst
	}
	return c.Table.AppendSnapshot(binary.BigEndian.AppendUint64(dst, c.accepted))
}

// Restore reads what AppendSnapshot has appended.
func (c *State) Restore(b []byte) error {
	if len(b) < 8 {
		return checkpoint.ErrFormat
	}
	c.accepted = binary.BigEndian.Uint64(b)
	return c.Table.Restore(b[8:])
}

// Replay applies a CRON or CRON_FIRE record.
func (c *State) Replay(f protocol.Frame) error {
	if f.Opcode() == protocol.ControlCron {
		var r cronwire.Record
		err := r.Decode(f.Body())
		if err == nil {
			c.Table.Apply(&r, f.Index())
		}
		return err
	}
	var r cronwire.FireRecord
	err := r.Decode(f.Body())
	if err == nil {
		c.Table.ApplyFire(&r, f.Index())
	}
	return err
}

// Changed is called after each change of the schedules. It updates their counts for metrics and their size in the
// memory budget. The change may have fired a schedule, so it also asks the Publisher to look for messages to send.
func (c *State) Changed(now int64) {
	schedules, blocked := c.Table.Counts(now)
	c.service.schedules.Store(int64(schedules))
	c.service.blocked.Store(int64(blocked))
	c.service.log.Memory.Set(budget.Schedules, c.Table.Bytes())
	if schedules > 0 {
		c.service.publisher.pending.Put(c.service)
	}
}

func (c *State) routing() cronstate.Routing {
	s := c.service.log.Topic.Settings()
	return cronstate.Routing{Partitions: uint32(s.Partitions), KeyHash: s.KeyHash}
}

// write appends the CRON record that creates, changes or removes a schedule, and applies it. The change may make the
// schedule skip overdue occurrences, which are counted.
func (c *State) write(r *cronwire.Record, now int64) (index uint64, err error) {
	if index, err = c.appendControl(protocol.ControlCron, r.AppendTo(nil)); err != nil {
		return 0, err
	}
	c.noteSkipped(cronwire.FireRecord{Name: r.Spec.Name, Skipped: c.Table.Apply(r, index)})
	c.Changed(now)
	return index, nil
}

// list describes one schedule, or a page of them.
func (c *State) list(m *cronwire.List, now int64) (cronwire.ListReply, error) {
	if m.Name == "" {
		return c.Table.Page(m.After, now, c.routing(), int(m.Times)), nil
	}
	info, err := c.Table.Describe(m.Name, now, c.routing(), int(m.Times))
	return cronwire.ListReply{Items: []cronwire.Info{info}}, err
}

// step fires the schedules that are due, and reports whether more are. offset changes when an operator or NTP sets the system
// clock. The times at which refused schedules were to be tried again are then wrong, so those are tried now.
func (c *State) step(now, offset int64) (more bool, err error) {
	if c.offset != offset {
		c.offset = offset
		c.Table.RetryNow()
	}
	err = c.fireDue(now, "")
	return err == nil && c.Table.Next() <= now, err
}

// fireDue fires the named schedule if it is due, or with an empty name any that are. Firing appends a CRON_FIRE record,
// after which the Publisher sends the message to its partition. A schedule does not fire if its owner lacks the right
// or the quota, or if the schema refuses its value, which is logged. The caller has called validateDue.
func (c *State) fireDue(now int64, name string) error {
	c.noteSchema()
	due, refused := c.Table.Due(now, c.routing(), name)
	if refused != nil {
		c.noteRefused(refused)
		c.Changed(now)
	}
	if len(due) == 0 {
		return nil
	}
	bodies := make([][]byte, len(due))
	for i := range due {
		bodies[i] = due[i].AppendTo(nil)
	}
	last, err := c.appendControl(protocol.ControlCronFire, bodies...)
	if err != nil {
		return err
	}
	boundary.Reached("cron-fired")
	for i := range due {
		c.Table.ApplyFire(&due[i], last-uint64(len(due)-1-i))
	}
	c.noteSkipped(due...)
	c.Changed(now)
	return nil
}

// noteSkipped counts skipped occurrences. After an outage all schedules have some, so it logs only a few of each step.
func (c *State) noteSkipped(records ...cronwire.FireRecord) {
	const mostLogged = 10
	skipping := 0
	for _, r := range records {
		if r.Skipped == 0 {
			continue
		}
		c.service.log.Node.Counts.CronSkipped.Add(r.Skipped)
		c.service.intake.Add(activity.Skipped, r.Skipped)
		if skipping++; skipping <= mostLogged {
			c.service.log.Node.Log.Warn("a recurring schedule skipped occurrences", "topic", c.service.log.Topic.Name(), "schedule", r.Name, "skipped", r.Skipped)
		}
	}
	if skipping > mostLogged {
		c.service.log.Node.Log.Warn("more recurring schedules skipped occurrences", "topic", c.service.log.Topic.Name(), "schedules", skipping-mostLogged)
	}
}

// noteRefused logs that schedules cannot fire because of their owner or the schema, at most once a minute. The wait
// for the server to start is normal, and is not logged.
func (c *State) noteRefused(why error) {
	if now := c.service.log.Node.Clock.Steady(); now >= c.quietUntil && !errors.Is(why, errNoServer) {
		c.quietUntil = now + int64(time.Minute)
		c.service.log.Node.Log.Warn("recurring schedules wait because of their owner's rights or quota, or the topic's schema", "topic", c.service.log.Topic.Name(), "error", why)
	}
}

// Accept notes that the log has the scheduled message with that ticket. Tickets rise, so remembering the highest is
// enough to drop any message that is sent again.
func (c *State) Accept(ticket uint64) { c.accepted = max(c.accepted, ticket) }

// Chunks lists the chunks that the next checkpoint refers to.
func (c *State) Chunks() []checkpoint.ChunkID { return c.chunks }
