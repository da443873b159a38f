package queues

import (
	"context"
	"regexp"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/api/partial"
)

// DeadFilter chooses dead letters.
type DeadFilter struct {
	Reason *regexp.Regexp // of reason and error; nil = any
	Since  time.Time      // earliest time of death; zero = any
	origin string         // topic; empty = any

	Queue    string // that failed the job; empty = any
	Pattern  string // of reason and error, as GroupDead prints it; empty = any
	Contains string // text in the error, key, value or a header's value, in any case
}

// Everything reports whether the filter matches all dead letters.
func (f *DeadFilter) Everything() bool {
	return f.Reason == nil && f.Since.IsZero() && f.origin+f.Queue+f.Pattern+f.Contains == ""
}

// apply selects among the dead letters of a topic, and narrows the filter to the letters that come from it.
func (f *DeadFilter) apply(ctx context.Context, cl *client.Client, view *partial.View, topic string) (deadletter.Selection, error) {
	s, err := deadletter.Select(ctx, cl, view, topic, deadletter.Filter{Reason: f.Reason, Since: f.Since, Queue: f.Queue, Pattern: f.Pattern, Contains: f.Contains})
	f.origin = s.Origin
	return s, err
}
