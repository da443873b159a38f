package settingrules

import (
	"cmp"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settings"
)

// RequireSameQueue checks a request to create a queue against the queue that already exists. It returns protocol.Exists
// if the request names a kind, filter, dead-letter topic or setting that differs, and otherwise nil. The error
// describes the first difference, and its hint has the command that would apply them. Whether the queue is paused does
// not count.
func RequireSameQueue(topic string, queue, asked *protocol.SubscriptionSpec) *protocol.Error {
	refuse := func(difference, hint string) *protocol.Error {
		return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("queue %s of topic %s exists with %s", queue.Name, topic, difference), Hint: hint}
	}
	if asked.Kind != queue.Kind {
		const hint = "ask for the kind that it has, which does not change how it behaves"
		return refuse(describeDifference("kind", queue.Kind.String(), asked.Kind.String()), hint)
	}
	if refusal := RequireFilter(topic, queue, asked.Match); refusal != nil {
		return refusal
	}
	var first string
	// The hint lists all changes, because one of them may be invalid without another.
	var changes []string
	if asked.DeadLetter != "" && asked.DeadLetter != queue.DeadLetter {
		first = describeDifference("dead letters", queue.DeadLetter, asked.DeadLetter)
		changes = append(changes, "dead_letters="+deadLettersArgument(asked.DeadLetter))
	}
	for _, set := range asked.Settings.WithPaused(false) {
		if has := queue.Settings.Get(set.ID); has != set.Value {
			row := settings.Of(set.ID)
			first = cmp.Or(first, describeDifference(row.Name, withUnit(row, has), withUnit(row, set.Value)))
			changes = append(changes, row.Name+"="+argument(row, set.Value))
		}
	}
	if len(changes) == 0 {
		return nil
	}
	hint := fmt.Sprintf("omit the setting, or change it with: millrace queues set %s %s %s", topic, display.ShellWord(queue.Name), strings.Join(changes, " "))
	return refuse(first, hint)
}

func describeDifference(name, has, asked string) string {
	return fmt.Sprintf("%s = %s, not the requested %s", name, has, asked)
}

// withUnit writes the value of a queue's setting for an error message, followed by its unit unless it is a plain count.
func withUnit(row *settings.Row, value uint64) string {
	if row.Kind == settings.Rate {
		return parse.FormatRate(value)
	}
	return fmt.Sprint(value, strings.TrimSuffix(" "+row.Unit, " count"))
}

// argument writes the value of a setting as the command line takes it.
func argument(row *settings.Row, value uint64) string {
	const mostMillis = math.MaxInt64 / uint64(time.Millisecond)
	switch {
	case row.Kind == settings.Rate:
		return parse.FormatRate(value)
	case row.Kind == settings.Duration:
		return parse.FormatDuration(time.Duration(min(value, mostMillis)) * time.Millisecond)
	case row.Kind == settings.Switch && value <= row.Max:
		return row.Choices()[value]
	case value-row.Min < uint64(len(row.Words)):
		return row.Words[value-row.Min]
	}
	return fmt.Sprint(value)
}

func deadLettersArgument(topic string) string {
	if topic == protocol.NoDeadLetter {
		return "none"
	}
	return topic
}
