package settingrules

import (
	"cmp"
	"fmt"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/match"
)

// maxShownFilter is how much of a filter an error repeats.
const maxShownFilter = 200

// NamesFilter reports whether a request names the filter that a queue has.
func NamesFilter(queue *protocol.SubscriptionSpec, asked string) bool {
	return asked != "" && match.Same(asked, cmp.Or(queue.Match, protocol.NoFilter))
}

// CheckNewFilter refuses a filter in the syntax of another system, unless the queue has it already. current is empty for a
// new queue.
//
// Errors: protocol.BadRequest.
func CheckNewFilter(current, asked string) error {
	if match.Same(current, asked) {
		return nil
	}
	if err := match.RefuseForeign(asked); err != nil {
		return &protocol.Error{Code: protocol.BadRequest, Detail: "invalid filter: " + err.Error(), Setting: "match"}
	}
	return nil
}

// RequireFilter returns protocol.Exists if a request names another filter than an existing queue has, and otherwise nil.
func RequireFilter(topic string, queue *protocol.SubscriptionSpec, asked string) *protocol.Error {
	if asked == "" || NamesFilter(queue, asked) {
		return nil
	}
	command := fmt.Sprintf("millrace queues set %s %s --match %s", topic, display.ShellWord(queue.Name), filterArgument(asked))
	return &protocol.Error{Code: protocol.Exists, Setting: "match",
		Detail: fmt.Sprintf("queue %s of topic %s exists with %s, but the request asks for %s", queue.Name, topic, describeFilter(queue.Match), describeFilter(asked)),
		Hint: "if a newer deployment has set the filter, keep it, and give each deployment a revision, with which older workers still start; " +
			"otherwise leave match out to accept the queue as it is, or change it with: " + command}
}

func describeFilter(filter string) string {
	if filter == "" || filter == protocol.NoFilter {
		return "no filter"
	}
	return fmt.Sprintf("the filter %.*q", maxShownFilter, filter)
}

// filterArgument writes a filter as the value of --match in a suggested command. A filter that is too long to repeat is
// replaced by the placeholder FILTER.
func filterArgument(filter string) string {
	switch {
	case filter == protocol.NoFilter:
		return "none"
	case len(filter) > maxShownFilter:
		return "FILTER"
	}
	return display.ShellWord(match.Escaped(filter))
}
