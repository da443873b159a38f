package definitions

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/broker/partition/recurring/cron"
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
}

func (s *Set) readSchedule(sec *section, found *problems) {
	d := &schedule{section: sec, cron: client.Cron{Topic: sec.names[0], Name: sec.names[1], Value: []byte{}}}
	found.add(sec.at, plain(protocol.ValidClientTopic(d.cron.Topic)))
	sec.readEntries(scheduleKeys(), found, func(e entry) error { return plain(d.read(e)) })
	if !sec.has(keyCron) {
		found.add(sec.at, errors.New("a schedule needs a line such as cron = 0 9 * * MON"))
		return
	}
	d.hasZone = sec.has(keyZone) || cron.NamesZone(d.cron.Expression)
	spec := cronwire.Spec{Name: d.cron.Name, Expression: d.cron.Expression, Zone: d.cron.Zone, HasValue: true, Value: string(d.cron.Value)}
	found.add(sec.placeOf(keyCron), plain(cron.Normalize(&spec)))
	d.cron.Expression, d.cron.Zone = spec.Expression, spec.Zone
	s.schedules = append(s.schedules, d)
}

func (d *schedule) read(e entry) (err error) {
	switch e.key {
	case keyCron:
		d.cron.Expression = e.value
	case keyZone:
		if _, err = cron.Parse("@daily", e.value); err != nil {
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
	switch {
	case !found || name == "":
		return errors.New("expected header = NAME: VALUE")
	case name == client.HeaderCronName || name == client.HeaderCronTime || name == client.HeaderCronSkipped:
		return fmt.Errorf("header %s is set by the broker", name)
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
	was, errWas := cron.Parse(have.Expression, have.Zone)
	is, errIs := cron.Parse(next.Expression, next.Zone)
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
	next, a := d.cron, create
	var before []entry
	if state.info != nil {
		have, err := p.client.DescribeCron(ctx, next.Topic, next.Name, 0)
		switch {
		case errors.Is(err, protocol.UnknownCron):
		case err != nil:
			return err
		case have.MessageHidden:
			return errHiddenMessage
		default:
			next, a, before = d.over(have.Cron), update, scheduleEntries(&have.Cron)
			p.checkRevision(d.section, settingrules.RevisionComparison{Declared: d.cron.Revision, InForce: have.Revision})
			p.noteSchedule(d, &have)
		}
	}
	changes := scheduleChanges(before, scheduleEntries(&next))
	if len(changes) > 0 && state.enforced != nil && next.Value != nil {
		if v := state.enforced.Validate(next.Value); v != nil {
			p.conflict(d.section, keyValue, fmt.Errorf("its value violates the topic's schema: %s: %s", v.Path, v.Detail))
		}
	}
	p.addStep(d.section, a, changes, func(ctx context.Context) error {
		if err := p.requireSame(ctx, state); err != nil {
			return err
		}
		result, err := p.client.PutCron(ctx, next)
		// A plan cannot see the revision with which a schedule was deleted.
		if compared := (settingrules.RevisionComparison{Declared: next.Revision, InForce: result.Revision}); compared.Outdated() {
			return errors.New(compared.Warning())
		}
		return err
	})
	return nil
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
