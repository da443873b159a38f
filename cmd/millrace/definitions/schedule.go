package definitions

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/partition/cron/cronstate"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/cronwire"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// The keys of a schedule. The last four are its message, which is declared as a whole.
const (
	keyCron      = "cron"
	keyZone      = "zone"
	keyMissed    = "missed"
	keyPriority  = "priority"
	keyKey       = "key"
	keyValue     = "value"
	keyTombstone = "tombstone"
	keyHeader    = "header"
)

func scheduleKeys() []string {
	return []string{keyCron, keyZone, keyMissed, keyPriority, keyRevision, keyKey, keyValue, keyTombstone, keyHeader}
}

var errHiddenMessage = &protocol.Error{Code: protocol.Denied, Detail: "the message of a schedule needs the right read on its topic"}

// schedule is a section [schedule TOPIC NAME].
type schedule struct {
	*section
	cron    client.Cron
	hasZone bool // as a key, or in the expression
	pause   pause
}

func (s *Set) readSchedule(sec *section, found *problems) {
	d := &schedule{section: sec, cron: client.Cron{Topic: sec.names[0], Name: sec.names[1], Value: []byte{}}}
	found.add(sec.at, plain(checkTopicName(d.cron.Topic)))
	sec.readEntries(append(scheduleKeys(), keyPaused), found, func(e entry) error { return plain(d.read(e)) })
	if !sec.has(keyCron) {
		found.add(sec.at, errors.New("a schedule needs a line such as cron = 0 9 * * MON"))
		return
	}
	d.hasZone = sec.has(keyZone) || cronstate.NamesZone(d.cron.Expression)
	spec, err := specOf(&d.cron)
	if err != nil {
		found.add(sec.at, plain(err))
		return
	}
	found.add(sec.placeOf(keyCron), plain(cronstate.Normalize(&spec)))
	d.cron.Expression, d.cron.Zone = spec.Expression, spec.Zone
	s.schedules = append(s.schedules, d)
}

// specOf returns a schedule in the form that the broker's rules take, and checks all but its expression and zone.
func specOf(c *client.Cron) (spec cronwire.Spec, err error) {
	var headers protocol.Headers
	for _, h := range c.Headers {
		if headers, err = headers.Append(h.Name, h.Value); err != nil {
			return spec, err
		}
	}
	spec = cronwire.Spec{Name: c.Name, Expression: c.Expression, Zone: c.Zone, Headers: string(headers),
		HasKey: c.Key != nil, Key: string(c.Key), HasValue: c.Value != nil, Value: string(c.Value)}
	return spec, spec.Check()
}

func (d *schedule) read(e entry) (err error) {
	switch e.key {
	case keyCron:
		d.cron.Expression = e.value
	case keyZone:
		if _, err = cronstate.Parse("@daily", e.value); err != nil {
			return fmt.Errorf("unknown time zone %.60q; expected a name such as Europe/Berlin", e.value)
		}
		d.cron.Zone = e.value
	case keyMissed:
		missed, err := cronwire.ParseMissed(parse.Word(e.value))
		d.cron.Missed = client.CronMissed(missed)
		return err
	case keyPriority:
		d.cron.Lane, err = recordjson.ParseLane(parse.Word(e.value))
	case keyRevision:
		n, err := parse.Count(e.value)
		if err != nil {
			return fmt.Errorf("revision = %q: %w", e.value, err)
		}
		d.cron.Revision = uint64(n)
		return settingrules.CheckRevision(d.cron.Revision)
	case keyPaused:
		d.pause, err = readPause(e.value)
	case keyKey:
		d.cron.Key = []byte(e.value)
	case keyValue:
		d.cron.Value = []byte(e.value)
	case keyTombstone:
		isTombstone, err := parse.Bool(e.value)
		if isTombstone && d.has(keyValue) {
			return errors.New("a tombstone has no value")
		}
		if isTombstone {
			d.cron.Value = nil
		}
		return err
	case keyHeader:
		return d.readHeader(e.value)
	}
	return err
}

// readHeader reads NAME:VALUE. A name that has a colon is a Go string.
func (d *schedule) readHeader(text string) (err error) {
	name, value, found := strings.Cut(text, ":")
	if strings.HasPrefix(text, `"`) {
		if name, value, err = cutQuotedWord(text); err != nil {
			return err
		}
		value, found = strings.CutPrefix(value, ":")
	}
	if !found || name == "" {
		return errors.New("expected header = NAME: VALUE")
	}
	header := client.Header{Name: name, Value: []byte(strings.TrimPrefix(value, " "))}
	if err := flow.CheckHeader(header.Name, header.Value); err != nil {
		return err
	}
	d.cron.Headers = append(d.cron.Headers, header)
	return nil
}

// scheduleEntries returns the lines that declare a schedule, without those that have their defaults.
func scheduleEntries(c *client.Cron) (entries []entry) {
	addIf := func(isSet bool, key, value string) {
		if isSet {
			entries = append(entries, entry{key: key, value: value})
		}
	}
	var defaults client.Cron
	addIf(c.Expression != "", keyCron, c.Expression)
	addIf(c.Zone != "" && c.Zone != "UTC", keyZone, c.Zone)
	addIf(c.Missed != defaults.Missed, keyMissed, c.Missed.String())
	addIf(c.Lane != defaults.Lane, keyPriority, c.Lane.String())
	addIf(c.Revision != 0, keyRevision, strconv.FormatUint(c.Revision, 10))
	addIf(c.Key != nil, keyKey, string(c.Key))
	addIf(len(c.Value) > 0, keyValue, string(c.Value))
	addIf(c.Value == nil, keyTombstone, "yes")
	for _, h := range c.Headers {
		name := h.Name
		if strings.ContainsAny(name, `:"`) {
			name = strconv.Quote(name)
		}
		addIf(true, keyHeader, name+": "+string(h.Value))
	}
	return entries
}

func (d *schedule) hasMessage() bool { return d.has(keyKey, keyValue, keyTombstone, keyHeader) }

// over returns the definition of an existing schedule after the section is applied to it.
func (d *schedule) over(have client.Cron) client.Cron {
	next := d.cron
	if !d.hasZone {
		next.Zone = have.Zone
	}
	if !d.has(keyMissed) {
		next.Missed = have.Missed
	}
	if !d.has(keyPriority) {
		next.Lane = have.Lane
	}
	if !d.has(keyRevision) {
		next.Revision = have.Revision
	}
	if !d.hasMessage() {
		next.Key, next.Value, next.Headers = have.Key, have.Value, have.Headers
	}
	was, errWas := cronstate.Parse(have.Expression, have.Zone)
	is, errIs := cronstate.Parse(next.Expression, next.Zone)
	if errWas == nil && errIs == nil && was.Equal(is) {
		next.Expression = have.Expression
	}
	return next
}

func (p *plan) planSchedule(ctx context.Context, d *schedule) error {
	state, err := p.topicOf(ctx, d.section)
	if err != nil {
		return err
	}
	var have client.CronInfo
	exists := false
	if state.info != nil {
		have, err = p.client.DescribeCron(ctx, d.cron.Topic, d.cron.Name, 0)
		if exists = err == nil; !exists && !errors.Is(err, protocol.UnknownCron) {
			return err
		}
		if !exists {
			have.Revision = protocol.AsError(err).Actual // of its removal
		}
	}
	if have.MessageHidden {
		return errHiddenMessage
	}
	p.checkRevision(d.section, settingrules.RevisionComparison{Declared: d.cron.Revision, InForce: have.Revision})

	next := d.cron
	put := requestOf(protocol.OpCronPut, 0, next.Topic, nil)
	put.reads = true
	define := step{section: d.section, action: create, needs: []request{put}}
	if exists {
		next, define.action = d.over(have.Cron), update
		define.changes = scheduleChanges(scheduleEntries(&have.Cron), scheduleEntries(&next))
		p.noteSchedule(d, &have)
	} else {
		define.changes = scheduleChanges(nil, scheduleEntries(&next))
		if err := p.countSchedule(ctx, d, state); err != nil {
			return err
		}
	}
	if len(define.changes) > 0 {
		p.checkMessage(d, state, &next)
	}

	write := p.putSchedule
	if startsPaused := !exists && d.pause.isOn; startsPaused {
		write, have.Paused = p.createPaused, true
		define.changes = append(define.changes, change{setting: keyPaused, after: "yes"})
	}
	define.run = p.inSameTopic(state, func(ctx context.Context) error { return write(ctx, next) })
	set := p.client.ResumeCron
	if d.pause.isOn {
		set = p.client.PauseCron
	}
	toggle := p.inSameTopic(state, func(ctx context.Context) error {
		_, err := set(ctx, next.Topic, next.Name)
		return err
	})
	p.addPausable(define, d.pause, have.Paused, requestOf(protocol.OpCronPause, 0, next.Topic, nil), toggle)
	return nil
}

// countSchedule records a conflict if the topic has no room for one more schedule.
func (p *plan) countSchedule(ctx context.Context, d *schedule, state *topicState) error {
	if state.scheduleCount == nil {
		state.scheduleCount = new(0)
		if state.info != nil {
			for _, err := range p.client.Crons(ctx, d.cron.Topic) {
				if err != nil {
					return err
				}
				*state.scheduleCount++
			}
		}
	}
	*state.scheduleCount++
	p.conflict(d.section, "", cronstate.CheckCount(*state.scheduleCount))
	return nil
}

// checkMessage records a conflict if the topic would refuse the message of a schedule.
func (p *plan) checkMessage(d *schedule, state *topicState, next *client.Cron) {
	spec, err := specOf(next)
	p.conflict(d.section, keyValue, cmp.Or(err, cronstate.CheckSize(&spec, state.setting(protocol.SettingMaxMessageBytes))))
	if state.enforced == nil || next.Value == nil {
		return
	}
	if v := state.enforced.Validate(next.Value); v != nil {
		p.conflict(d.section, keyValue, fmt.Errorf("its value violates the topic's schema: %s: %s", v.Path, v.Detail))
	}
}

// putSchedule fails if the broker ignores the definition for its revision.
func (p *plan) putSchedule(ctx context.Context, c client.Cron) error {
	result, err := p.client.PutCron(ctx, c)
	compared := settingrules.RevisionComparison{Declared: c.Revision, InForce: result.Revision}
	if compared.Outdated() {
		return errors.New(compared.Warning())
	}
	return err
}

// createPaused creates a schedule that never fires. No request does that, so until it is paused it has a time that is
// almost a year away. If apply is interrupted meanwhile, the next run finds that time to differ.
func (p *plan) createPaused(ctx context.Context, c client.Cron) error {
	const daysAgo = 3 // past in every zone
	day := time.Now().AddDate(0, 0, -daysAgo)
	dormant := c
	dormant.Expression = fmt.Sprintf("0 0 %d %d *", day.Day(), day.Month())
	if err := p.putSchedule(ctx, dormant); err != nil {
		return err
	}
	if _, err := p.client.PauseCron(ctx, c.Topic, c.Name); err != nil {
		return err
	}
	return p.putSchedule(ctx, c)
}

// noteSchedule notes what applying the section leaves as it is.
func (p *plan) noteSchedule(d *schedule, have *client.CronInfo) {
	for _, e := range scheduleEntries(&have.Cron) {
		isMessage := slices.Contains([]string{keyKey, keyValue, keyTombstone, keyHeader}, e.key)
		isDeclared := d.has(e.key) || isMessage && d.hasMessage() || e.key == keyZone && d.hasZone
		if !isDeclared {
			p.noteKept(d.section, e.key, quoteValue(e.key, e.value))
		}
	}
	if have.Problem != "" {
		p.note(d.section, "it does not publish: %s", have.Problem)
	}
}

func scheduleChanges(before, after []entry) (changes []change) {
	valuesOf := func(entries []entry, key string) (values []string) {
		for _, e := range entries {
			if e.key == key {
				values = append(values, quoteValue(e.key, e.value))
			}
		}
		return values
	}
	for _, key := range scheduleKeys() {
		if was, is := valuesOf(before, key), valuesOf(after, key); !slices.Equal(was, is) {
			changes = append(changes, change{setting: key, before: strings.Join(was, ", "), after: strings.Join(is, ", ")})
		}
	}
	return changes
}
