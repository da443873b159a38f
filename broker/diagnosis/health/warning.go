package health

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// NoticeCheck as the key of HEALTH adds the warnings to the reply's problems, where it is their check.
const NoticeCheck = "notice"

// Warning is a notice that may name topics. Like any notice, it changes no status or exit code.
type Warning struct {
	Text   string
	Topics []string // empty if it concerns the broker as a whole
	Queues []string // empty, or a queue of each of Topics, which is named only if its topic is
	Advice string
}

// name returns the name of the topic with index i, or of its queue.
func (w *Warning) name(i int) string {
	if len(w.Queues) == 0 {
		return w.Topics[i]
	}
	return w.Queues[i] + " of " + w.Topics[i]
}

// Describe puts warnings into words, each with up to MaxNamed of its topics. named says which topics the reader may
// see. whole says that the reader may know about the whole broker: only then are hidden topics counted, and warnings
// without a topic included.
func Describe(warnings []Warning, named func(topic string) bool, whole bool) (list []string) {
	for _, w := range warnings {
		var names []string
		more := 0
		for i, topic := range w.Topics {
			switch visible := named(topic); {
			case visible && len(names) < MaxNamed:
				names = append(names, w.name(i))
			case visible || whole:
				more++
			}
		}
		if more > 0 {
			names = append(names, fmt.Sprintf("%d not shown", more))
		}
		if len(names) > 0 {
			list = append(list, w.Text+": "+strings.Join(names, ", ")+"; "+w.Advice)
		} else if whole {
			list = append(list, w.Text+"; "+w.Advice)
		}
	}
	return list
}

// TakeWarnings removes the warnings from a reply to HEALTH, and returns them.
func TakeWarnings(reply *adminwire.HealthReply) (list []string) {
	var problems []adminwire.HealthProblem
	for _, p := range reply.Problems {
		if p.Check == NoticeCheck {
			list = append(list, p.Text)
		} else {
			problems = append(problems, p)
		}
	}
	reply.Problems = problems
	return list
}
