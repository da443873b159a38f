package backupstore

import (
	"maps"
	"path"
	"slices"

	"github.com/millrace-mq/millrace/broker/catalog"
)

// topicSet follows the topics of a chain through its records. The zero value is the set before the first record.
type topicSet struct {
	byKey map[string]string // the names, by the key of the topic's settings
	names []string          // sorted; points share it, so it is replaced and never changed
}

// after applies a record, and returns the names of the topics that its point can restore. A topic exists while its
// settings file does, and is left out if the record lists it as missing.
func (s *topicSet) after(r *record) []string {
	if s.byKey == nil {
		s.byKey = map[string]string{}
	}
	changed := false
	for _, c := range r.Changes {
		if path.Base(c.Key) != catalog.File {
			continue
		}
		name, _, isTopic := catalog.Split(path.Base(path.Dir(c.Key)))
		if isTopic && c.Name != "" {
			s.byKey[c.Key] = name
		} else {
			delete(s.byKey, c.Key)
		}
		changed = true
	}
	if changed {
		s.names = slices.Compact(slices.Sorted(maps.Values(s.byKey)))
	}
	if len(r.Missing) == 0 {
		return s.names
	}
	return slices.DeleteFunc(slices.Clone(s.names), func(name string) bool { return slices.Contains(r.Missing, name) })
}
