// Package settings declares each setting of topics and queues in one row. Validation, metadata levels, what released
// clients are shown, the command line, HTTP, the console, the reference and the simulation all follow from the rows.
// It does not import package protocol, which derives its tables from it.
package settings

import (
	"cmp"
)

//go:generate go test -count=1 -run ^TestClientsKnowTheDurations$ . -update

// Row declares a setting.
type Row struct {
	ID   uint16 // its protocol.SettingID
	Name string
	Type
	Default  uint64 // also what a stored or described list means if it omits the setting
	ForNew   uint64 // what a new topic gets instead of Default; optional
	Min, Max uint64
	Zero     string // what 0 means where Min is 0
	Text     string // for help and the reference
	Warning  string // the console shows it before a change; optional
	Flag     string // on the command line, if the name is taken there; optional
	Risk     Risk   // which changes can do harm; optional

	// AsNamed says that the setting is stored if, and only if, a user has named it. Its absence then stands for a default
	// that depends on the queue, and a named value means the same to every release.
	AsNamed bool

	// Always says that the setting is stored and listed even at its default. A new setting must not be, so that the last
	// release can read the others.
	Always bool
}

// Initial returns the value that a new topic or queue gets if nobody chooses one.
func (r *Row) Initial() uint64 { return cmp.Or(r.ForNew, r.Default) }

// Type says how users write a value.
type Type struct {
	Kind     Kind
	Unit     string   // as in protocol.SettingSpec
	Argument string   // stands for the value in help
	Words    []string // the names of the values from Min to Max, if they have names
}

// Choices returns all values as users write them, or nil for a number.
func (t Type) Choices() []string {
	if t.Kind == Switch {
		return []string{"no", "yes"}
	}
	return t.Words
}

// Kind is the syntax of a value.
type Kind uint8

// The kinds of values.
const (
	Count      Kind = iota + 1 // 12
	Switch                     // yes or no
	Duration                   // 7d, kept in milliseconds
	Size                       // 64MiB, kept in bytes
	Percent                    // 50%
	Rate                       // 5/s, kept as a count for each day
	Choice                     // one of Words
	Durability                 // one of Words, which form a range
	Cleanup                    // one of Words, or a combination in any order
)

var (
	count    = Type{Kind: Count, Unit: "count", Argument: "N"}
	onOff    = Type{Kind: Switch, Unit: "count", Argument: "N"}
	duration = Type{Kind: Duration, Unit: "ms", Argument: "DURATION"}
	size     = Type{Kind: Size, Unit: "bytes", Argument: "SIZE"}
	percent  = Type{Kind: Percent, Unit: "percent", Argument: "PERCENT"}
	rate     = Type{Kind: Rate, Unit: "per day", Argument: "RATE"}
)

func words(kind Kind, unit, argument string, names ...string) Type {
	return Type{Kind: kind, Unit: unit, Argument: argument, Words: names}
}

// firstOfQueues is the lowest id of a queue setting.
const firstOfQueues = 256

var byID = func() map[uint16]*Row {
	rows := map[uint16]*Row{}
	for _, table := range [][]Row{Topic[:], Queue[:], others[:]} {
		for i := range table {
			rows[table[i].ID] = &table[i]
		}
	}
	return rows
}()

// Of returns the row with an id, or nil if this version does not know it.
func Of[ID ~uint16](id ID) *Row { return byID[uint16(id)] }

// Omitted reports whether the setting is left out of stored and described lists when it has this value. Most settings
// are left out at their default, so that an older release, which does not know them, can still read the list as long as
// nobody uses them.
func (r *Row) Omitted(value uint64) bool { return !r.Always && !r.AsNamed && value == r.Default }
