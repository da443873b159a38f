package client

import (
	"context"
	"fmt"
	"iter"
	"math"
	"time"

	"github.com/millrace-mq/millrace/client/internal/producer"
	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// Headers that the broker adds to the messages of a recurring schedule.
const (
	HeaderCronName    = cronwire.HeaderName    // the name of the schedule
	HeaderCronTime    = cronwire.HeaderTime    // the scheduled time, RFC 3339 in UTC
	HeaderCronSkipped = cronwire.HeaderSkipped // occurrences skipped since the previous message; absent if none
)

// HeaderCronManual is "true" in a message of RunCron, and absent from an occurrence.
const HeaderCronManual = "x-cron-manual"

// CronMissed is the policy for occurrences that are more than a minute late, for example after downtime.
type CronMissed uint8

// The policies for missed occurrences.
const (
	CronMissedLatest CronMissed = iota // publish the most recent one, unless a newer occurrence is due
	CronMissedAll                      // publish the most recent 100, oldest first
	CronMissedSkip                     // publish none
)

// String returns latest, all or skip.
func (m CronMissed) String() string { return cronwire.Missed(m).String() }

// Cron is a recurring schedule: the broker publishes its message once for each occurrence. Set either Expression
// or Every.
type Cron struct {
	Topic string
	Name  string // unique in the topic; follows the rules of topic names

	Expression string        // five cron fields, as in "0 9 * * MON-FRI", or a shorthand such as "@daily"
	Zone       string        // the time zone of Expression: an IANA name such as "Europe/Berlin"; empty = UTC
	Every      time.Duration // whole seconds; occurrences are its multiples since 1970
	Missed     CronMissed

	// The message, at most 16 KiB. It is routed by Key, or by Name if Key is nil. As in Message, a nil Value is a
	// tombstone.
	Key     []byte
	Value   []byte
	Headers []Header
	Lane    Lane

	// Revision numbers the definition; 0 = none. If the schedule has a higher one, or was removed with a higher one,
	// PutCron changes nothing and logs a warning. Its result has the number in force.
	Revision uint64
}

// CronInfo is a recurring schedule and its state. An interval is reported as an Expression such as "@every 90s".
type CronInfo struct {
	Cron
	MessageHidden bool   // Key, Value and Headers are left out, because the user may not read the topic
	Owner         string // the user whose rights and quotas apply; empty = none
	Paused        bool
	Partition     uint32      // of the next occurrence
	Next          []time.Time // upcoming occurrences, in UTC; none while paused
	Last          time.Time   // the last occurrence that fired; zero = none
	Fired         uint64      // occurrences
	Skipped       uint64      // missed occurrences that were not published
	Pending       time.Time   // Last, while its message is not known to be published; otherwise zero
	Problem       string      // why the schedule does not publish, such as a full backlog; empty = no problem
}

// CronResult is the result of PutCron. If the request was retried, Created and Changed describe the last attempt.
// If a newer revision has removed the schedule, only Topic, Name and Revision are set.
type CronResult struct {
	CronInfo
	Created bool
	Changed bool // it was created or updated
}

// PutCron creates a recurring schedule, or replaces the definition of the one with that name. Repeating a definition
// changes nothing, so every instance of a service can call it at startup. An update keeps the counters and the pause,
// and new times apply from now on. The result is durable.
//
// The user who creates or updates a schedule owns it. Its messages count against that user's quotas, and it stops if
// the user is removed or may no longer write. Another user then takes it over by setting it again.
//
// Errors: protocol.BadRequest for an expression that is invalid, ambiguous or never fires; protocol.UnknownTopic,
// BadName, TooLarge, Quota.
func (c *Client) PutCron(ctx context.Context, schedule Cron) (CronResult, error) {
	spec, err := schedule.spec()
	if err != nil {
		return CronResult{}, err
	}
	if schedule.Revision != 0 {
		reply, err := c.declareCron(ctx, schedule.Topic, &cronwire.Declaration{Spec: spec, Revision: schedule.Revision})
		if err != nil {
			return CronResult{}, err
		}
		return CronResult{cronInfo(schedule.Topic, &reply.Info), reply.Created, reply.Changed}, nil
	}
	var reply cronwire.PutReply
	if err := c.askCron(ctx, protocol.OpCronPut, schedule.Topic, spec.AppendTo(nil), &reply); err != nil {
		return CronResult{}, err
	}
	return CronResult{cronInfo(schedule.Topic, &reply.Info), reply.Created, reply.Changed}, nil
}

// askCron sends a request whose answer describes schedules. It asks for their owners and revisions too.
func (c *Client) askCron(ctx context.Context, op protocol.Opcode, topic string, args []byte, answer interface{ Decode([]byte) error }) error {
	if err := protocol.ValidTopic(topic); err != nil {
		return err
	}
	reply, err := c.link.Request(ctx, op, protocol.CronOwner|protocol.CronRevision, topic, args)
	if err != nil {
		return err
	}
	return answer.Decode(reply)
}

// spec validates the schedule and converts it to the form of the protocol, in which an interval is an expression too.
func (s *Cron) spec() (spec cronwire.Spec, err error) {
	expression := s.Expression
	switch {
	case (s.Every == 0) == (expression == ""):
		return spec, &protocol.Error{Code: protocol.BadRequest, Detail: "a schedule needs either a cron expression or an interval"}
	case s.Lane >= wire.Lanes:
		return spec, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("unknown priority %d", s.Lane)}
	case s.Every != 0:
		expression = "@every " + s.Every.String()
	}
	for _, h := range s.Headers {
		if err := flow.CheckHeader(h.Name, h.Value); err != nil {
			return spec, err
		}
	}
	headers, err := producer.AppendHeaders(nil, s.Headers)
	if err != nil {
		return spec, err
	}
	spec = cronwire.Spec{Name: s.Name, Expression: expression, Zone: s.Zone, Missed: cronwire.Missed(s.Missed), Lane: s.Lane.Number(),
		HasKey: s.Key != nil, Key: string(s.Key), Headers: string(headers), HasValue: s.Value != nil, Value: string(s.Value)}
	return spec, spec.Check()
}

// cronInfo converts a schedule and its state from the form of the protocol.
func cronInfo(topic string, m *cronwire.Info) CronInfo {
	at := func(ns uint64) time.Time {
		if ns == 0 {
			return time.Time{}
		}
		return time.Unix(0, int64(min(ns, math.MaxInt64))).UTC()
	}
	s, owner := cronwire.FromStored(m.Spec)
	info := CronInfo{Cron: Cron{Topic: topic, Name: s.Name, Expression: s.Expression, Zone: s.Zone, Missed: CronMissed(s.Missed), Lane: LaneOf(s.Lane)},
		MessageHidden: m.Hidden, Owner: owner, Paused: m.Paused, Partition: m.Partition, Last: at(m.Last), Fired: m.Fired, Skipped: m.Skipped,
		Pending: at(m.Pending), Problem: m.Problem}
	_, info.Revision = cronwire.SplitRevision(m.Spec)
	if s.HasKey {
		info.Key = []byte(s.Key)
	}
	if s.HasValue {
		info.Value = []byte(s.Value)
	}
	info.Headers = producer.HeaderList(protocol.Headers(s.Headers))
	for _, ns := range m.Next {
		info.Next = append(info.Next, at(ns))
	}
	return info
}

// Crons lists a topic's recurring schedules by name, each with its next occurrence. An error is yielded last.
func (c *Client) Crons(ctx context.Context, topic string) iter.Seq2[CronInfo, error] {
	return c.CronsAfter(ctx, topic, "")
}

// CronsAfter is Crons for the schedules whose names sort after a name.
func (c *Client) CronsAfter(ctx context.Context, topic, after string) iter.Seq2[CronInfo, error] {
	name := func(info CronInfo) string { return info.Name }
	return listAfter(protocol.OpCronList, after, name, func(after string) (list []CronInfo, more bool, err error) {
		ask, page := cronwire.List{After: after, Times: 1}, cronwire.ListReply{}
		if err := c.askCron(ctx, protocol.OpCronList, topic, ask.AppendTo(nil), &page); err != nil {
			return nil, false, err
		}
		for i := range page.Items {
			list = append(list, cronInfo(topic, &page.Items[i]))
		}
		return list, page.More, nil
	})
}

// DescribeCron returns a recurring schedule with a number of upcoming occurrences, at most 100.
//
// Errors: protocol.UnknownCron, protocol.UnknownTopic.
func (c *Client) DescribeCron(ctx context.Context, topic, name string, times int) (CronInfo, error) {
	if err := cronwire.ValidName(name); err != nil {
		return CronInfo{}, err
	}
	if times < 0 || times > cronwire.MaxTimes {
		return CronInfo{}, &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("%d upcoming times; ask for 0 to %d", times, cronwire.MaxTimes)}
	}
	var page cronwire.ListReply
	ask := cronwire.List{Name: name, Times: uint32(times)}
	if err := c.askCron(ctx, protocol.OpCronList, topic, ask.AppendTo(nil), &page); err != nil {
		return CronInfo{}, err
	}
	if len(page.Items) != 1 {
		return CronInfo{}, &protocol.Error{Code: protocol.BadFrame, Detail: fmt.Sprintf("CRON_LIST returned %d schedules for one name", len(page.Items))}
	}
	return cronInfo(topic, &page.Items[0]), nil
}

// RunCron publishes a schedule's message once, now, also while it is paused. HeaderCronTime is the present time, and
// HeaderCronManual is set. The schedule does not change. The caller needs the rights to read and write the topic.
//
// Errors: those of DescribeCron and Producer.Send.
func (c *Client) RunCron(ctx context.Context, topic, name string) (Ack, error) {
	info, err := c.DescribeCron(ctx, topic, name, 0)
	if err != nil {
		return Ack{}, err
	}
	if info.MessageHidden {
		detail := fmt.Sprintf("running the schedule %s needs the right read on topic %q", name, topic)
		return Ack{}, &protocol.Error{Code: protocol.Denied, Detail: detail}
	}
	// The broker's choice of partition keeps the message in order with the schedule's occurrences.
	m := Message{Topic: topic, Partition: Partition(info.Partition), Lane: info.Lane, Key: info.Key, Value: info.Value}
	m.Headers = append(info.Headers,
		Header{Name: HeaderCronName, Value: []byte(name)},
		Header{Name: HeaderCronTime, Value: []byte(c.producers.Now().UTC().Format(time.RFC3339))},
		Header{Name: HeaderCronManual, Value: []byte("true")})

	p, err := c.NewProducer(NoTopicCreation(), FailOnBacklog(), Durable(protocol.LevelDurable))
	if err != nil {
		return Ack{}, err
	}
	// Occurrences pass through no interceptor, and the job must get the same message.
	ack, err := p.engine.Send(ctx, m.in())
	_ = p.Close(ctx) // Send has reported the only message
	return Ack(ack), err
}

// PauseCron stops a recurring schedule until ResumeCron. Occurrences during the pause never fire, but one that is
// already pending is still published. It is idempotent, and its errors are those of DescribeCron.
func (c *Client) PauseCron(ctx context.Context, topic, name string) (CronInfo, error) {
	return c.pauseCron(ctx, topic, cronwire.Pause{Name: name, Paused: true})
}

// ResumeCron continues a paused schedule with its next occurrence. It is idempotent, and its errors are those of
// DescribeCron.
func (c *Client) ResumeCron(ctx context.Context, topic, name string) (CronInfo, error) {
	return c.pauseCron(ctx, topic, cronwire.Pause{Name: name})
}

// pauseCron implements PauseCron and ResumeCron, which differ only in m.Paused.
func (c *Client) pauseCron(ctx context.Context, topic string, m cronwire.Pause) (CronInfo, error) {
	if err := cronwire.ValidName(m.Name); err != nil {
		return CronInfo{}, err
	}
	var info cronwire.Info
	if err := c.askCron(ctx, protocol.OpCronPause, topic, m.AppendTo(nil), &info); err != nil {
		return CronInfo{}, err
	}
	return cronInfo(topic, &info), nil
}

// DeleteCron removes a recurring schedule. Its messages stay in the topic. A pending occurrence is abandoned, unless
// it is already being appended.
//
// Errors: protocol.UnknownCron, protocol.UnknownTopic; protocol.UnknownOutcome if the connection ended before the
// response.
func (c *Client) DeleteCron(ctx context.Context, topic, name string) error {
	if err := cronwire.ValidName(name); err != nil {
		return err
	}
	return c.askTopic(ctx, protocol.OpCronDelete, topic, &cronwire.Delete{Name: name}, nil)
}
