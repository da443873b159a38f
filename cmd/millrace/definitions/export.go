package definitions

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// Export is the command export.
var Export = cli.Command{
	Name:    "export",
	Args:    "[PATTERN ...]",
	MinArgs: 0, MaxArgs: -1,
	Summary: "Print topics, queues, schemas, schedules and users as a file for apply",
	Help: "With patterns, it prints only the matching topics, with their queues, schemas and schedules. Otherwise it prints all " +
		"topics, and users and rights too. It leaves out messages, positions, passwords, tokens and most settings that have their defaults.\n" +
		"Applying an export can need --yes even on an empty broker, for example for deny rules.",
	Prepare:  "millrace topics create sales --if-missing",
	Examples: "millrace export 'sales*' > shop.conf # start from what exists",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		noUsers := fs.Bool("no-users", false, "leave out users and rights, which need an admin")
		return func(ctx context.Context, c *cli.Call) error {
			for _, pattern := range c.Args {
				if _, err := path.Match(pattern, ""); err != nil {
					return cli.Usagef("export: pattern %q: %w", pattern, err)
				}
			}
			cl, err := verb.Open(ctx, c)
			if err != nil {
				return err
			}
			x := &exporter{client: cl}
			err = x.writeTopics(ctx, c.Args)
			if err == nil && len(c.Args) == 0 && !*noUsers {
				err = x.writeAccess(ctx)
			}
			if err := errors.Join(err, cl.Close()); err != nil {
				return err
			}
			text := x.text.String()
			return c.Object(map[string]string{"definitions": text}, func(w io.Writer) { fmt.Fprint(w, text) })
		}
	},
}

// exporter collects the whole file first, so that a failure prints no part of it.
type exporter struct {
	client *client.Client
	text   strings.Builder
}

func (x *exporter) header(kind string, names ...string) {
	if x.text.Len() > 0 {
		x.text.WriteByte('\n')
	}
	fmt.Fprintf(&x.text, "[%s]\n", title(kind, names...))
}

// line writes an entry whose value needs no further quotes.
func (x *exporter) line(key, text string) { fmt.Fprintf(&x.text, "%s = %s\n", key, text) }

func (x *exporter) writeSettings(list []protocol.Setting) {
	for _, s := range list {
		x.line(s.ID.Spec().Name, settingText(s.ID, s.Value))
	}
}

// writeTopics writes the topics that match one of the patterns, or all if there is none. Each pattern must match.
func (x *exporter) writeTopics(ctx context.Context, patterns []string) error {
	unmatched := slices.Clone(patterns)
	for t, err := range x.client.Topics(ctx) {
		if err != nil {
			return err
		}
		matches := func(pattern string) bool {
			ok, err := path.Match(pattern, t.Name)
			return ok && err == nil
		}
		isInternal := checkTopicName(t.Name) != nil
		if isInternal || len(patterns) > 0 && !slices.ContainsFunc(patterns, matches) {
			continue
		}
		unmatched = slices.DeleteFunc(unmatched, matches)
		for _, write := range []func(context.Context, string) error{x.writeTopic, x.writeQueues, x.writeSchema, x.writeSchedules} {
			if err := write(ctx, t.Name); err != nil {
				return fmt.Errorf("topic %s: %w", t.Name, err)
			}
		}
	}
	if len(unmatched) > 0 {
		return cli.WithCode(cli.ExitNotFound, fmt.Errorf("no topic matches %q", unmatched[0]))
	}
	return nil
}

// writeTopic writes the settings that differ from the built-in defaults or from this broker's, so that the file gives
// the same topic on a broker with either. It always writes those that decide the partition of a key.
func (x *exporter) writeTopic(ctx context.Context, name string) error {
	info, err := x.client.DescribeTopic(ctx, name)
	if err != nil {
		return err
	}
	var reply settingrules.TopicLabelReply
	if err := raw.Of(x.client).Ask(ctx, protocol.OpTopicLabels, name, nil, &reply); err != nil && !errors.Is(err, protocol.Unsupported) {
		return err
	}
	cleanup, _ := info.Settings.Get(protocol.SettingCleanup)
	var list []protocol.Setting
	for _, spec := range protocol.Settings {
		value, isListed := info.Settings.Get(spec.ID)
		if !isListed {
			value = spec.Default
		}
		if value != 0 && !settingrules.Applies(protocol.Cleanup(cleanup), spec.ID) { // apply would refuse it
			continue
		}
		brokerDefault, hasDefault := reply.Defaults.Get(spec.ID)
		placesKeys := spec.ID == protocol.SettingPartitions || spec.ID == protocol.SettingKeyHash
		if value != spec.Default || hasDefault && value != brokerDefault || placesKeys {
			list = append(list, protocol.Setting{ID: spec.ID, Value: value})
		}
	}
	x.header(kindTopic, name)
	x.writeSettings(list)
	return nil
}

func (x *exporter) writeQueues(ctx context.Context, topic string) error {
	for q, err := range x.client.Subscriptions(ctx, topic) {
		if err != nil {
			return err
		}
		x.header(kindQueue, topic, q.Spec.Name)
		x.writeSettings(slices.DeleteFunc(slices.Clone(q.Spec.Settings), isImplied))
		if q.Spec.Match != "" {
			x.line(keyMatch, quoteValue(keyMatch, match.Escaped(q.Spec.Match)))
		}
		if hasOwnDeadLetters(topic, &q.Spec) {
			x.line(keyDeadLetters, deadLettersText(topic, &q.Spec))
		}
		if q.Spec.Kind == protocol.KindSubscriber {
			x.line(keyKind, subscriberKind)
		}
		if q.Spec.Settings.Paused() {
			x.line(keyPaused, "yes")
		}
	}
	return nil
}

// isImplied reports whether an export leaves out an item of a queue's settings. It keeps a default that was named, if
// that means more than omitting it.
func isImplied(s protocol.Setting) bool {
	spec := s.ID.Spec()
	return spec == nil || s.Value == spec.Default && !settings.Of(s.ID).AsNamed
}

func (x *exporter) writeSchema(ctx context.Context, topic string) error {
	s, err := x.client.DescribeSchema(ctx, topic, 0)
	if errors.Is(err, protocol.UnknownSchema) {
		return nil
	}
	if err != nil {
		return err
	}
	var indented bytes.Buffer
	if err := json.Indent(&indented, s.Document, "", "  "); err != nil {
		return err
	}
	x.header(kindSchema, topic)
	x.line(keyMode, string(s.Mode))
	x.line(keyDocument, indented.String())
	return nil
}

func (x *exporter) writeSchedules(ctx context.Context, topic string) error {
	for s, err := range x.client.Crons(ctx, topic) {
		if err != nil {
			return err
		}
		if s.MessageHidden {
			return errHiddenMessage
		}
		x.header(kindSchedule, topic, s.Name)
		for _, e := range scheduleEntries(&s.Cron) {
			x.line(e.key, quoteValue(e.key, e.value))
		}
		if s.Paused {
			x.line(keyPaused, "yes")
		}
	}
	return nil
}

// writeAccess writes the users, and the rules for other names, for roles and for everyone. A broker without
// authentication has none.
func (x *exporter) writeAccess(ctx context.Context) error {
	state, err := readAccess(ctx, x.client)
	if refusal, ok := errors.AsType[*protocol.Error](err); ok && refusal.Code == protocol.Unsupported && refusal.Setting == "auth" {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot read users and rights (--no-users leaves them out): %w", err)
	}
	for _, name := range slices.Sorted(maps.Keys(state.users)) {
		u := state.users[name]
		x.header(kindUser, name)
		x.line(keyRoles, u.Roles.String())
		for _, key := range quotaKeys() {
			if value := quotasByKey(u.Quotas)[key]; value != 0 {
				x.line(key, quotaText(key, value))
			}
		}
		x.writeRules(state.rules[access.Rule{Subject: access.SubjectUser, Name: name}])
	}
	byName := func(a, b access.Rule) int { return strings.Compare(access.WhoText(&a), access.WhoText(&b)) }
	for _, who := range slices.SortedFunc(maps.Keys(state.rules), byName) {
		switch {
		case who.Subject == access.SubjectRole:
			x.header(kindRole, who.Name)
			x.writeRules(state.rules[who])
		case who.Subject == access.SubjectEveryone:
			x.header(kindEveryone)
			x.writeRules(state.rules[who])
		case state.users[who.Name] == nil:
			x.header(kindPrincipal, who.Name)
			x.writeRules(state.rules[who])
		}
	}
	return nil
}

// writeRules writes rules in a stable order.
func (x *exporter) writeRules(rules []access.Rule) {
	var lines []string
	for _, r := range rules {
		e := ruleEntry(&r)
		lines = append(lines, e.key+" = "+e.value+"\n")
	}
	slices.Sort(lines)
	x.text.WriteString(strings.Join(lines, ""))
}
