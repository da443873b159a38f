package definitions

import (
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// This file has what the settings of topics and queues share. Their names and types come from package settings.

const keyRevision = "revision"

func settingNames(specs []protocol.SettingSpec) (names []string) {
	for _, spec := range specs {
		names = append(names, spec.Name)
	}
	return names
}

// readSetting adds an entry, whose key is the name of one of specs, to a list that is sorted by ID.
func (s *Set) readSetting(list *[]protocol.Setting, specs []protocol.SettingSpec, e entry) error {
	spec := &specs[slices.Index(settingNames(specs), e.key)]
	parsed, err := manage.ParseSetting(spec, e.value)
	if err != nil {
		return err
	}
	if manage.SettingRow(spec).Kind == settings.Rate {
		s.warn(e.at, parse.RateWarning(e.value))
	}
	*list = append(*list, parsed)
	slices.SortFunc(*list, func(a, b protocol.Setting) int { return cmp.Compare(a.ID, b.ID) })
	return nil
}

func settingText(id protocol.SettingID, value uint64) string {
	return manage.SettingText(id.Spec(), value)
}

// newSettings returns the rows of a plan for the settings of a new object.
func newSettings(list []protocol.Setting) (changes []change) {
	for _, s := range list {
		changes = append(changes, change{setting: s.ID.Spec().Name, after: settingText(s.ID, s.Value)})
	}
	return changes
}

// changeOf compares a setting with its old value. It compares their texts, which differ whenever the values do, except
// for durations of centuries that a file cannot tell apart.
func changeOf(s protocol.Setting, old uint64) (c change, differs bool) {
	c = change{setting: s.ID.Spec().Name, before: settingText(s.ID, old), after: settingText(s.ID, s.Value)}
	return c, c.before != c.after
}

// nonDefault returns the settings that this version knows, and that do not have their built-in defaults.
func nonDefault(list []protocol.Setting) []protocol.Setting {
	return slices.DeleteFunc(slices.Clone(list), func(s protocol.Setting) bool {
		return s.ID.Spec() == nil || s.Value == s.ID.Spec().Default
	})
}

// noteKeptSettings notes the settings of an object that applying its section does not set.
func (p *plan) noteKeptSettings(s *section, have, applied []protocol.Setting) {
	for _, kept := range nonDefault(have) {
		if _, isSet := protocol.TopicSettings(applied).Get(kept.ID); !isSet {
			p.noteKept(s, kept.ID.Spec().Name, settingText(kept.ID, kept.Value))
		}
	}
}
