package topics

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Create is the command topics create.
var Create = cli.Command{
	Name:    "topics create",
	Args:    "TOPIC [NAME=VALUE ...]",
	MinArgs: 1, MaxArgs: -1,
	Summary: "Create a topic",
	Help: "Settings are given as --NAME VALUE, --set NAME=VALUE or NAME=VALUE: millrace topics create orders -p 12 --retention 7d " +
		"segment_bytes=64MiB. Omitted settings take the broker's defaults. Prints the topic as topics show does. --dry-run " +
		"checks whether the name is free and exits as the real run would.",
	Examples: "millrace topics create orders -p 12 --retention 30d # twelve partitions, kept for 30 days\n" +
		"millrace topics create prices --cleanup compact --if-missing # keep the latest message of each key",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		settings := verb.TopicSettingFlags(fs)
		missing := fs.Bool("if-missing", false, "succeed if the topic already exists with the given settings")
		dry := fs.Bool("dry-run", false, "validate without creating the topic")
		return func(ctx context.Context, c *cli.Call) error {
			name := c.Args[0]
			if err := settings.Arguments("topics create", c.Args[1:]); err != nil {
				return err
			}
			if err := protocol.ValidClientTopic(name); err != nil {
				return cli.WithCode(cli.ExitUsage, err)
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error {
				if *dry {
					return tryCreate(ctx, c, cl, settings.List, *missing)
				}
				info, err := cl.CreateTopic(ctx, name, settings.List, *missing)
				if err != nil {
					return err
				}
				if compared := settingrules.CompareTopicRevision(settings.List, info.Settings); compared.Outdated() {
					c.Notice("warning: %s", compared.Warning())
				}
				return printTopic(c, awaitStart(c, info, func() (protocol.TopicInfo, error) { return cl.DescribeTopic(ctx, name) }))
			})
		}
	},
}

// Set is the command topics set.
var Set = cli.Command{
	Name:    "topics set",
	Args:    "TOPIC [NAME=VALUE ...]",
	MinArgs: 1, MaxArgs: -1,
	Summary: "Change settings of a topic",
	Help: "# Settings\n" +
		"Settings are given as NAME=VALUE, --NAME VALUE or --set NAME=VALUE: millrace topics set orders retention=30d partitions=24. " +
		"Prints the old and new values. Partitions can be raised, not lowered. Running clients follow within 15 s.\n" +
		"# Moving keys\n" +
		"More partitions or another key_hash move keys to other partitions. That is refused for a compacted topic with messages. " +
		"Without --allow-reorder, it is also refused while a group or a queue could get the messages of a key out of order.\n" +
		"# Confirmation\n" +
		"If the change removes messages, as a lower retention or ttl can, the command says how many and asks for the topic's name, unless --yes is given.",
	Prepare: `millrace topics create orders`,
	Examples: "millrace topics set orders retention=30d max_message_bytes=2MiB # prints the old and new values\n" +
		"millrace topics set orders retention_bytes=1GiB --dry-run # show how many messages would be removed\n" +
		"millrace topics set orders partitions=4 --dry-run # show what would change",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		settings := verb.TopicSettingFlags(fs)
		how := alteration{agree: verb.ConsentFlags(fs, "changed")}
		fs.BoolVar(&how.allowsReorder, "allow-reorder", false, "move keys even if a group or queue has messages that later ones of their key could overtake")
		fs.BoolVar(&how.complete, "complete", false, "return other settings to the broker's defaults, except where that would remove or move messages; a higher revision=N implies it")
		return func(ctx context.Context, c *cli.Call) error {
			if err := settings.Arguments("topics set", c.Args[1:]); err != nil {
				return err
			}
			how.complete = how.complete || settingrules.HasRevision(settings.List)
			if len(settings.List) == 0 && !how.complete {
				return cli.Usagef("topics set: no setting to change; give NAME=VALUE")
			}
			return verb.WithClient(ctx, c, func(cl *client.Client) error { return declareTopic(ctx, c, cl, settings.List, how) })
		}
	},
}

// alteration says how topics set applies its settings.
type alteration struct {
	agree         *verb.Consent
	complete      bool // return what the command does not name to its default
	allowsReorder bool
}

// declareTopic is alterTopic, and warns of the settings that stay if the declaration is complete.
// Otherwise it is a change by hand, which is meant to keep the rest.
func declareTopic(ctx context.Context, c *cli.Call, cl *client.Client, declared protocol.TopicSettings, how alteration) (err error) {
	changes := declared
	if how.complete {
		if changes, err = manage.CompleteTopicChange(ctx, cl, c.Args[0], declared); err != nil {
			return err
		}
	}
	if err := alterTopic(ctx, c, cl, changes, how); err != nil {
		return err
	}
	if warning := settingrules.RequireMatchWarning(ctx, cl, c.Args[0], changes); warning != "" {
		c.Notice("warning: %s", warning)
	}
	if !how.complete {
		return nil
	}
	if info, err := cl.DescribeTopic(ctx, c.Args[0]); err == nil { // an error only costs the warning
		kept := manage.KeptInTopic(ctx, cl, &info, slices.Concat(changes, declared))
		if warning := settingrules.KeptWarning(kept); warning != "" {
			c.Notice("warning: %s", warning)
		}
	}
	return nil
}

// alterTopic changes a topic's settings, or in a dry run only checks the change, and prints each setting before and
// after. It asks first if the change removes messages. The broker ignores settings whose revision is lower than the
// topic's; that is checked again afterwards, since another change may have come between.
func alterTopic(ctx context.Context, c *cli.Call, cl *client.Client, settings protocol.TopicSettings, how alteration) error {
	before, err := cl.DescribeTopic(ctx, c.Args[0])
	if err != nil {
		return err
	}
	if compared := settingrules.CompareTopicRevision(settings, before.Settings); compared.Outdated() {
		return printOutdated(c, compared)
	}
	removal := manage.PreviewSettingsChange(ctx, cl, &before, settings)
	if how.agree.Dry || removal.NeedsConsent() { // nobody should confirm a change that the broker refuses
		if err := manage.CheckSettingsChange(c.Args[0], before.Settings, settings); err != nil {
			return err
		}
		if err := manage.CheckMovingKeys(ctx, cl, c.Args[0], settings, how.allowsReorder); err != nil {
			return err
		}
	}
	warn(c, removal.Warnings())
	unchanged := how.complete && !settingrules.ChangesTopic(before.Settings, settings)
	if how.agree.Dry || unchanged {
		return printChanges(c, changesOf(before.Settings, settings))
	}
	if removal.NeedsConsent() {
		if ctx, err = verb.ConfirmRemovingChange(ctx, c, cl, how.agree, c.Args[0], ""); err != nil {
			return err
		}
	}
	alter := cl.AlterTopic
	if how.allowsReorder {
		alter = cl.AlterTopicAllowingReorder
	}
	after, err := alter(ctx, c.Args[0], settings)
	if err != nil {
		return err
	}
	if compared := settingrules.CompareTopicRevision(settings, after.Settings); compared.Outdated() {
		return printOutdated(c, compared)
	}
	// Show the values that the broker has stored.
	var applied protocol.TopicSettings
	for _, s := range settings {
		if v, ok := after.Settings.Get(s.ID); ok {
			s.Value = v
		}
		applied = append(applied, s)
	}
	return printChanges(c, changesOf(before.Settings, applied))
}

func warn(c *cli.Call, warnings []string) {
	for _, text := range warnings {
		c.Alert("warning: %s", text)
	}
}

// printOutdated reports that topics set changed nothing, because the topic has a higher revision than the settings
// declare. The table of changes then has only that revision, unchanged.
func printOutdated(c *cli.Call, compared settingrules.RevisionComparison) error {
	c.Notice("warning: %s", compared.Warning())
	kept := protocol.TopicSettings{{ID: protocol.SettingTopicRevision, Value: compared.InForce}}
	return printChanges(c, changesOf(kept, kept))
}

// tryCreate is the dry run of creating a topic, and gives the same errors as a real one. With ifMissing, an existing
// topic is accepted if it has the requested settings.
func tryCreate(ctx context.Context, c *cli.Call, cl *client.Client, settings protocol.TopicSettings, ifMissing bool) error {
	if err := settingrules.CheckLimits(nil, settings); err != nil {
		return err
	}
	name := c.Args[0]
	info, err := cl.DescribeTopic(ctx, name)
	switch {
	case errors.Is(err, protocol.UnknownTopic):
		return printChanges(c, changesOf(nil, settings))
	case err != nil:
		return err
	case !ifMissing:
		return &protocol.Error{Code: protocol.Exists, Detail: "topic " + name + ": topic exists"}
	// The topic has newer settings, so a difference is no error.
	case settingrules.CompareTopicRevision(settings, info.Settings).Outdated():
		return printTopic(c, info)
	}
	for _, s := range settings {
		if v, differs := settingrules.TopicDiffers(info.Settings, s); differs {
			spec := s.ID.Spec()
			return fmt.Errorf("%w: %s has %s = %s, not the requested %s", client.ErrTopicDiffers, name, spec.Name, verb.SettingText(spec, v), verb.SettingText(spec, s.Value))
		}
	}
	if err := settingrules.CheckLimits(info.Settings, settings); err != nil {
		return err
	}
	return printTopic(c, info)
}

// change is a setting before and after.
type change struct {
	spec          *protocol.SettingSpec
	before, after string // before is empty where there was nothing
}

// changesOf pairs each setting in after with its value in before, as text. before is nil for a new topic.
func changesOf(before, after protocol.TopicSettings) []change {
	var list []change
	for _, s := range after {
		spec := s.ID.Spec()
		was := ""
		if v, ok := before.Get(s.ID); ok {
			was = verb.SettingText(spec, v)
		} else if before != nil && s.ID != protocol.SettingReplicas { // a topic lists some settings only once they are used
			was = verb.SettingText(spec, spec.Default)
		}
		list = append(list, change{spec, was, verb.SettingText(spec, s.Value)})
	}
	return list
}

// printChanges prints a table of settings with their old and new values. An empty list, as for a dry run of topics
// create without settings, gets a short confirmation instead.
func printChanges(c *cli.Call, list []change) error {
	if len(list) == 0 {
		return c.Object(map[string]bool{"ok": true}, func(w io.Writer) { fmt.Fprintln(w, "ok: the broker's defaults") })
	}
	out := c.Rows("setting", "before", "after")
	for _, ch := range list {
		out.Add(ch.spec.Name, ch.before, ch.after)
	}
	return out.Flush()
}
