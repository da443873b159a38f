package monitor

import (
	"fmt"
	"strings"
	"unicode"

	"github.com/millrace-mq/millrace/internal/parse"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const (
	checkUnread = "unread"
	// maxComparisons bounds the pairs of names that one sample compares.
	maxComparisons = 20_000
	// minComparedName is the length below which all names are similar.
	minComparedName = 4
)

// misspelling is a topic that nothing reads, with nearly the name of one that has a queue. Its producer gets no error,
// and the queue is idle.
type misspelling struct{ topic, meant string }

func (m misspelling) problem() adminwire.HealthProblem {
	return adminwire.HealthProblem{Check: checkUnread, Topic: m.topic,
		Text: fmt.Sprintf("Topic %s receives messages, but has no queue, group or reader. Did a producer mean %s?", m.topic, m.meant)}
}

// misspellings pairs each topic that nothing reads with a topic of nearly the same name that has a queue. It ignores
// names that differ only in digits, such as those of shards and versions.
func misspellings(unread, queued []string) (list []misspelling) {
	withoutDigits := func(name string) string { return strings.Join(strings.FieldsFunc(name, unicode.IsDigit), "") }
	for i, name := range unread {
		if i*len(queued) > maxComparisons {
			break
		}
		meant := parse.Nearest(name, queued)
		if len(meant) >= minComparedName && withoutDigits(meant) != withoutDigits(name) {
			list = append(list, misspelling{name, meant})
		}
	}
	return list
}
