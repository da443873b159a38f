package broker

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/match"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// checkOwnEvents refuses the events of a job if its own queue would get one without having asked for it. The handler
// would answer that event too, and so on without end. Withholding the event from the queue would silently lose work
// that the handler meant for itself. The frames have been verified.
func (t *Topic) checkOwnEvents(m *txn.Request) error {
	isOwn := func(output txn.Output) bool { return output.Target.Topic == t.name }
	if !slices.ContainsFunc(m.Outputs, isOwn) {
		return nil
	}
	s := t.findSubscription(m.Input.Name)
	if s == nil { // the ack fails
		return nil
	}
	filter := s.pattern.Load()
	for _, output := range m.Outputs {
		if !isOwn(output) {
			continue
		}
		for f, rest := protocol.Frame(nil), output.Frames; len(rest) > 0; {
			f, rest = txn.CutFrame(rest)
			for it := protocol.Records(f); it.Next(); {
				if takesUnlisted(filter, it.Record.Headers) {
					return refuseOwnEvent(s.name)
				}
			}
		}
	}
	return nil
}

// takesUnlisted reports whether a queue gets a message only because it has no filter, or through a wildcard.
func takesUnlisted(filter *match.Pattern, headers protocol.Headers) bool {
	if filter == nil {
		return true
	}
	value, found := headers.Get(filter.Header)
	return found && filter.Matches(value) && !filter.Lists(value)
}

func refuseOwnEvent(queue string) error {
	return &protocol.Error{Code: protocol.BadRequest, Setting: flow.OwnEvents,
		Detail: fmt.Sprintf("queue %q would get its own event, and could answer it without end", queue),
		Hint:   "give the queue a filter that lists the events it handles, or return work for the same queue with Then"}
}
