package queues

import (
	"context"
	"regexp"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// DeadFilter chooses dead letters.
type DeadFilter struct {
	Reason *regexp.Regexp // of reason and error; nil = any
	Since  time.Time      // earliest time of death; zero = any

	Queue    string // that failed the job; empty = any
	Group    string // the consumer group that gave up the record; empty = any
	Pattern  string // of reason and error, as GroupDead prints it; empty = any
	Contains string // text in the error, key, value or a header's value, in any case

	Address   protocol.Address // of the letter or of its original message; zero = any
	Cancelled bool             // only the steps of cancelled flows
}

// apply returns the selection of a topic's dead letters that match the filter; view says which partitions to skip.
func (f *DeadFilter) apply(ctx context.Context, cl *client.Client, view *manage.Availability, topic string) (jobs.LetterSelection, error) {
	filter := jobs.LetterFilter{Reason: f.Reason, Since: f.Since, Queue: f.Queue, Group: f.Group,
		Pattern: f.Pattern, Contains: f.Contains}
	if f.Address.Topic != "" {
		filter.Addresses = map[protocol.Address]bool{f.Address: true}
	}
	if f.Cancelled {
		flows := jobtrack.NewCancellationChecker(raw.Of(cl), time.Now)
		filter.Also = func(d *jobs.Letter) bool { return d.FlowCancelled(ctx, view, flows) }
	}
	return jobs.SelectLetters(ctx, cl, view, topic, filter)
}

// cancelledSelection returns the arguments for a suggested dlq drop that removes only the letters of cancelled flows.
// It repeats --queue, so that the suggestion affects no queue that the user left out.
func (f *DeadFilter) cancelledSelection(topic string) string {
	if f.Queue != "" {
		return topic + " --cancelled --queue " + display.ShellWord(f.Queue)
	}
	return topic + " --cancelled"
}
