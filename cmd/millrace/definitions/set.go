// Package definitions keeps topics, queues, schemas, schedules, users and rights in files. It has the commands export and
// apply, and serves dev --apply. It is a client: the broker reads no file, and does not know which objects one declares.
// Nodes that each read a file could disagree.
//
// So apply cannot tell a removed line from a setting that something else owns, and leaves both alone. Rights are the
// exception, because a removed line must revoke.
package definitions

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/internal/textfile"
	"github.com/millrace-mq/millrace/protocol"
)

// maxFileBytes bounds a file of definitions, or of a schema.
const maxFileBytes = 64 << 20

// The kinds of sections.
const (
	kindTopic    = "topic"
	kindQueue    = "queue"
	kindSchema   = "schema"
	kindSchedule = "schedule"
	kindUser     = "user"
	kindRole     = "role"
	kindEveryone = "everyone"

	kindPrincipal = "principal" // a name that has rules and need not be a user, such as that of a certificate
)

// kind describes a kind of section.
type kind struct {
	name  string
	names []string // placeholders for the rest of its header
	read  func(*Set, *section, *problems)
}

func kinds() []kind {
	return []kind{
		{kindTopic, []string{"NAME"}, (*Set).readTopic},
		{kindQueue, []string{"TOPIC", "NAME"}, (*Set).readQueue},
		{kindSchema, []string{"TOPIC"}, (*Set).readSchema},
		{kindSchedule, []string{"TOPIC", "NAME"}, (*Set).readSchedule},
		{kindUser, []string{"NAME"}, (*Set).readSubject},
		{kindPrincipal, []string{"NAME"}, (*Set).readSubject},
		{kindRole, []string{"NAME"}, (*Set).readSubject},
		{kindEveryone, nil, (*Set).readSubject},
	}
}

// kindNamed returns a kind, or nil.
func kindNamed(name string) *kind {
	for _, k := range kinds() {
		if k.name == name {
			return &k
		}
	}
	return nil
}

// Set is what some files declare.
type Set struct {
	topics    []*topic
	queues    []*queue
	schemas   []*schema
	schedules []*schedule
	subjects  []*subject

	declared map[string]place // by title
	warnings problems
}

// DropUsers removes users and rights from the set, and reports whether it had any.
func (s *Set) DropUsers() bool {
	had := len(s.subjects) > 0
	s.subjects = nil
	return had
}

// Read parses files of definitions; - is standard input. Its error lists the mistakes, with their files and lines.
func Read(ctx context.Context, c *cli.Call, names ...string) (*Set, error) {
	set := &Set{declared: map[string]place{}}
	var found problems
	for _, name := range names {
		var text []byte
		var err error
		if name == "-" {
			name = "standard input"
			text, err = textfile.ReadAll(name, c.Input(ctx), maxFileBytes)
		} else {
			text, err = readFile(name)
		}
		if err != nil {
			return nil, err
		}
		before, declared := len(found), len(set.declared)
		parseSections(name, text, &found, func(s *section) { set.add(s, &found) })
		if len(set.declared) == declared && len(found) == before {
			// A failed export leaves such a file, which would pass every check for drift.
			found.add(place{name, 1}, errors.New("the file declares nothing"))
		}
		slices.SortStableFunc(found[before:], func(a, b config.Problem) int { return a.Origin.Line - b.Origin.Line })
	}
	if len(found) > 0 {
		return nil, config.Problems(found)
	}
	for _, warning := range set.warnings.texts() {
		c.Notice("warning: %v", warning)
	}
	return set, nil
}

func readFile(name string) ([]byte, error) {
	text, err := textfile.ReadFile(name, maxFileBytes)
	if errors.Is(err, os.ErrNotExist) {
		return nil, cli.WithCode(cli.ExitNotFound, err)
	}
	return text, err
}

// add checks the header of a section, and reads it.
func (s *Set) add(sec *section, found *problems) {
	k := kindNamed(sec.kind)
	first, isRepeated := s.declared[sec.String()]
	switch {
	case k == nil:
		var names []string
		for _, k := range kinds() {
			names = append(names, k.name)
		}
		found.add(sec.at, unknown("section", sec.kind, names))
	case len(sec.names) != len(k.names):
		found.add(sec.at, fmt.Errorf("expected [%s]; put a name with spaces in quotes", title(k.name, k.names...)))
	case isRepeated:
		found.add(sec.at, fmt.Errorf("[%s] is declared twice (first at %s)", sec, first))
	default:
		s.declared[sec.String()] = sec.at
		k.read(s, sec, found)
	}
}

// declares reports whether the set has a section.
func (s *Set) declares(kind string, names ...string) bool {
	_, ok := s.declared[title(kind, names...)]
	return ok
}

// readEntries calls read for each entry, after refusing keys that are unknown or repeated.
func (s *section) readEntries(keys []string, found *problems, read func(entry) error) {
	seen := map[string]int{}
	for _, e := range s.entries {
		isRepeatable := e.key == keyAllow || e.key == keyDeny || e.key == keyHeader
		switch {
		case e.key == "password" || e.key == "token":
			found.add(e.at, errors.New("passwords and tokens do not belong in this file; use millrace user passwd or millrace user token"))
		case !slices.Contains(keys, e.key):
			found.add(e.at, unknown(s.kind+" setting", e.key, keys))
		case seen[e.key] != 0 && !isRepeatable:
			found.add(e.at, fmt.Errorf("%s is set twice (first on line %d)", e.key, seen[e.key]))
		default:
			seen[e.key] = e.at.line
			found.add(e.at, read(e))
		}
	}
}

// has reports whether the section has one of the keys.
func (s *section) has(keys ...string) bool {
	return slices.ContainsFunc(s.entries, func(e entry) bool { return slices.Contains(keys, e.key) })
}

// placeOf returns the line of a key, or else that of the header.
func (s *section) placeOf(key string) place {
	for _, e := range s.entries {
		if e.key == key {
			return e.at
		}
	}
	return s.at
}

func unknown(what, word string, known []string) error {
	hint := parse.Suggestion(word, known)
	if hint == "" {
		hint = "; expected one of " + strings.Join(known, ", ")
	}
	return fmt.Errorf("unknown %s %.60q%s", what, word, hint)
}

// plain removes the code from a protocol error that describes a mistake in a file.
func plain(err error) error {
	if e, ok := errors.AsType[*protocol.Error](err); ok {
		return errors.New(e.Text())
	}
	return err
}

// warn records a warning, unless it is empty.
func (s *Set) warn(at place, warning string) {
	if warning != "" {
		s.warnings.add(at, errors.New(warning))
	}
}
