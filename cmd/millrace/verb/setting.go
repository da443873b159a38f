package verb

import (
	"cmp"
	"errors"
	"flag"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// LevelNames are the levels that a topic can have.
var LevelNames = slices.Clone(settings.Of(protocol.SettingDurability).Words)

// SettingText writes a value as users type it.
func SettingText(spec *protocol.SettingSpec, value uint64) string {
	return manage.SettingText(spec, value)
}

// Settings collects settings of a table from flags and arguments.
type Settings struct {
	table []protocol.SettingSpec
	List  protocol.TopicSettings // those that were given
	Later bool                   // defer flag errors, so that Arguments reports them all
	Texts map[string]*string     // settings outside the table, with unparsed values
	bad   []error                // the flag errors that Later has deferred

	flags       *flag.FlagSet     // of the command; nil unless SettingFlags made the collection
	rateWarning string            // says that the rate was rounded; empty if it was not
	setTexts    map[string]string // what Set stored in Texts
}

// NewSettings returns an empty collection for a table.
func NewSettings(table []protocol.SettingSpec) *Settings { return &Settings{table: table} }

// put parses text as the value of the setting spec, and adds it to the list. A setting that was given before is an
// error. If a rate had to be rounded, the warning is kept for Warn.
func (v *Settings) put(spec *protocol.SettingSpec, text string) error {
	s, err := manage.ParseSetting(spec, text)
	if err != nil {
		return err
	}
	if _, twice := v.List.Get(s.ID); twice {
		return fmt.Errorf("%s is given twice", spec.Name)
	}
	if manage.SettingRow(spec).Kind == settings.Rate {
		v.rateWarning = cmp.Or(parse.RateWarning(text), v.rateWarning)
	}
	v.List = append(v.List, s)
	return nil
}

// Warn says that a rate was rounded, after all flags are parsed.
func (v *Settings) Warn(c *cli.Call) {
	if v.rateWarning != "" {
		c.Notice("warning: %s", v.rateWarning)
	}
}

// Set parses NAME=VALUE. The name may be a setting of the table, one of v.Texts, or the filter, which is passed on to
// its own flag. An unknown name gets a suggestion.
func (v *Settings) Set(text string) error {
	name, value, ok := strings.Cut(text, "=")
	if !ok {
		return fmt.Errorf("%q is not NAME=VALUE", text)
	}
	name = strings.ReplaceAll(strings.TrimSpace(name), "-", "_")
	if name == MatchFlagName && v.flags != nil && v.flags.Lookup(name) != nil {
		return v.flags.Set(name, value)
	}
	if text := v.Texts[name]; text != nil { // a setting whose value is a text, not a number
		if *text != "" {
			return fmt.Errorf("%s is given twice", name)
		}
		if *text = strings.TrimSpace(value); *text == "" {
			return fmt.Errorf("%s: the value is empty", name)
		}
		if v.setTexts == nil {
			v.setTexts = map[string]string{}
		}
		v.setTexts[name] = *text
		return nil
	}
	names := slices.Collect(maps.Keys(v.Texts))
	for i := range v.table {
		spec := &v.table[i]
		if manage.IsNamedSetting(spec, name) {
			return v.put(spec, strings.TrimSpace(value))
		}
		names = append(names, spec.Name)
	}
	return fmt.Errorf("unknown setting %q%s", name, cli.Suggestion(name, names, ""))
}

// String is empty: there is no default.
func (v *Settings) String() string { return "" }

// oneSetting is the flag of one setting.
type oneSetting struct {
	all  *Settings
	spec *protocol.SettingSpec
}

// Set parses the flag's value. If the command has set Later, an error is saved instead of returned, because package
// flag would stop at the first one, and Arguments is to report all of them together.
func (o *oneSetting) Set(text string) error {
	err := o.all.put(o.spec, text)
	if err == nil || !o.all.Later {
		return err
	}
	o.all.bad = append(o.all.bad, fmt.Errorf("--%s %s: %w", strings.ReplaceAll(o.spec.Name, "_", "-"), text, err))
	return nil
}

// String is empty: there is no default.
func (o *oneSetting) String() string { return "" }

// IsBoolFlag lets a switch stand without a value.
func (o *oneSetting) IsBoolFlag() bool {
	return o.spec != nil && manage.SettingRow(o.spec).Kind == settings.Switch
}

// TopicSettingFlags registers --set NAME=VALUE and a flag for every topic setting.
func TopicSettingFlags(fs *flag.FlagSet) *Settings {
	all := SettingFlags(fs, protocol.Settings, "broker default")
	cli.Alias(fs, "p", "partitions")
	cli.Alias(fs, "segment", "segment-bytes")
	return all
}

// SettingFlags registers --set NAME=VALUE and a flag for every setting of a table;
// what says whose the defaults are.
func SettingFlags(fs *flag.FlagSet, table []protocol.SettingSpec, what string) *Settings {
	all := NewSettings(table)
	all.flags = fs
	fs.Var(all, "set", "a setting as `NAME=VALUE`; repeatable")
	for i := range table {
		all.Flag(fs, &table[i], what+": ")
	}
	return all
}

// Flag registers the flag of one setting, with its allowed values and its default in the help text. what is the label
// before that default, such as "broker default: ".
func (v *Settings) Flag(fs *flag.FlagSet, spec *protocol.SettingSpec, what string) {
	row := manage.SettingRow(spec)
	values := manage.SettingBounds(spec)
	if row.Kind == settings.Durability {
		values = strings.Join(row.Words, ", ")
	}
	usage := fmt.Sprintf("%s (`%s`: %s; %s%s)", spec.Text, row.Argument, values, what, SettingText(spec, row.Initial()))
	if row.Kind == settings.Switch {
		usage = fmt.Sprintf("%s (%s%s)", spec.Text, what, SettingText(spec, row.Initial()))
	}
	fs.Var(&oneSetting{v, spec}, cmp.Or(row.Flag, strings.ReplaceAll(spec.Name, "_", "-")), usage)
}

// SettingLine formats a setting's value for display. A 0 often has a special meaning, such as no limit, which is then
// added in parentheses.
func SettingLine(spec *protocol.SettingSpec, value uint64) string {
	if value == 0 && spec.Zero != "" && manage.SettingRow(spec).Words == nil {
		text := SettingText(spec, 0)
		if text == spec.Zero {
			return text
		}
		if spec.ID == protocol.SettingDestination {
			return text + " (messages are accepted without a queue)"
		}
		return text + " (" + spec.Zero + ")"
	}
	return SettingText(spec, value)
}

// Arguments reads settings that are given as NAME=VALUE without a flag. It reports their errors, together with those
// that Later has deferred, as one usage error of the command verb.
func (v *Settings) Arguments(verb string, args []string) error {
	errs := v.bad
	for _, arg := range args {
		if err := v.Set(arg); err != nil {
			errs = append(errs, err)
		}
	}
	for name, given := range v.setTexts {
		if replacedByFlag := *v.Texts[name] != given; replacedByFlag {
			errs = append(errs, fmt.Errorf("%s is given twice", name))
		}
	}
	if err := errors.Join(errs...); err != nil {
		return cli.Usagef("%s: %w", verb, err)
	}
	return nil
}
