package verb

import (
	"errors"
	"flag"

	"github.com/millrace-mq/millrace/protocol"
)

// This file has the flag --match, which gives the filter of a queue.

// MatchFlagName is the name of the flag and of the setting.
const MatchFlagName = "match"

// MatchNone is how the command line writes that a queue has no filter.
const MatchNone = "none"

// MatchHelp is the section about filters in the help of a command.
const MatchHelp = "# Filters\n" +
	"With --match 'type=order.refunded,payment.*', the queue takes only the messages whose header type has one of " +
	"these values. A final * makes a value a prefix. Other messages are not delivered, and count as filtered."

// MatchFlag is the filter as protocol.SubscriptionSpec.Match takes it. It is empty if the flag was not given.
type MatchFlag struct{ text string }

// Register adds the flag.
func (v *MatchFlag) Register(fs *flag.FlagSet) {
	fs.Var(v, MatchFlagName, "the queue's filter, `HEADER=VALUE,...`; none = take every message")
}

// Set refuses an empty or a second filter, because the queue would then take other messages than the user meant.
func (v *MatchFlag) Set(text string) error {
	switch {
	case v.text != "":
		return errors.New("match is given twice; a filter has one header, with its values separated by commas")
	case text == "":
		return errors.New("match is empty; give HEADER=VALUE, or none")
	case text == MatchNone:
		text = protocol.NoFilter
	}
	v.text = text
	return nil
}

// String returns the filter.
func (v *MatchFlag) String() string { return v.text }
