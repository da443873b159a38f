package queues

import (
	"context"
	"regexp"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
)

// DeadFilter chooses dead letters.
type DeadFilter struct {
	Reason *regexp.Regexp // of reason and error; nil = any
	Since  time.Time      // earliest time of death; zero = any
	origin string         // topic; empty = any

	Pattern  string // of reason and error, as GroupDead prints it; empty = any
	Contains string // text in the error, key, value or a header's value, in any case
}

// Everything reports whether the filter matches all dead letters.
func (f *DeadFilter) Everything() bool {
	return f.Reason == nil && f.Since.IsZero() && f.origin+f.Pattern+f.Contains == ""
}

// chooses returns the filter in the form that package deadletter applies.
func (f *DeadFilter) chooses() *deadletter.Filter {
	return &deadletter.Filter{Reason: f.Reason, Since: f.Since, Origin: f.origin, Pattern: f.Pattern, Contains: f.Contains}
}

// deadTopics is deadletter.Topics; it narrows the filter to the letters that come from the topic.
func deadTopics(ctx context.Context, cl *client.Client, topic string, f *DeadFilter) (topics []string, err error) {
	topics, f.origin, err = deadletter.Topics(ctx, cl, topic)
	return topics, err
}
