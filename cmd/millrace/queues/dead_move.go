package queues

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/base/safetext"
	"github.com/millrace-mq/millrace/protocol"
)

// DeadMove describes a redrive or drop of dead letters.
type DeadMove struct {
	Filter DeadFilter
	Back   bool    // redrive them instead of dropping them
	Into   string  // alternative destination topic; only with Back
	Limit  int64   // 0 = all
	Rate   float64 // per second; 0 = no limit; only with Back
	Dry    bool    // count only

	OnlyFailed bool // only to the subscription that failed each; only with Back

	// Ask is called with the number of dead letters before any is changed. Returning false cancels the operation.
	Ask func(n int64) (bool, error)
}

// deadMoved is the JSON form of the result.
type deadMoved struct {
	Topic  string `json:"topic"`
	Moved  int64  `json:"moved"`  // redriven or dropped; predicted in a dry run
	Chosen int64  `json:"chosen"` // matched the filter at the start
	DryRun bool   `json:"dry_run"`

	Cancelled uint64 `json:"cancelled,omitempty"` // skipped, because their flows were cancelled
}

// counted bounds the letters of one topic that the prompt has counted.
type counted struct {
	ends   map[uint32]uint64 // by partition
	newest time.Time         // a topic that is created again has the same offsets
}

func (c *counted) add(d *deadletter.Letter) {
	c.ends[d.Address.Partition] = max(c.ends[d.Address.Partition], d.Address.Offset+1)
	if d.DiedAt().After(c.newest) {
		c.newest = d.DiedAt()
	}
}

func (c *counted) has(d *deadletter.Letter) bool {
	return d.Address.Offset < c.ends[d.Address.Partition] && !d.DiedAt().After(c.newest)
}

// MoveDead redrives or drops dead letters of the topic c.Args[0], and prints how many.
//
// Errors: those of the client, after printing the partial result.
func MoveDead(ctx context.Context, c *cli.Call, cl *client.Client, m *DeadMove) error {
	result := deadMoved{Topic: c.Args[0], DryRun: m.Dry}
	topics, err := deadTopics(ctx, cl, result.Topic, &m.Filter)
	if err != nil {
		return err
	}
	chosenIn := make(map[string]*counted)
	err = deadletter.Each(ctx, cl, topics, m.Filter.chooses(), func(d *deadletter.Letter) error {
		if chosenIn[d.Address.Topic] == nil {
			chosenIn[d.Address.Topic] = &counted{ends: map[uint32]uint64{}}
		}
		chosenIn[d.Address.Topic].add(d)
		result.Chosen++
		return nil
	})
	if err != nil {
		return err
	}
	expected := result.Chosen
	if m.Limit > 0 {
		expected = min(expected, m.Limit)
	}
	if m.Dry && !m.Back {
		result.Moved = expected
	} else if expected > 0 {
		if !m.Dry {
			if ok, err := m.Ask(expected); err != nil || !ok {
				return err
			}
		}
		for _, topic := range topics {
			if chosenIn[topic] != nil && result.Moved < expected && (err == nil || ctx.Err() == nil) {
				stats, failed := m.move(ctx, cl, topic, chosenIn[topic], uint64(expected-result.Moved))
				result.Moved, err = result.Moved+int64(stats.Redriven), errors.Join(err, failed)
				result.Cancelled += stats.Cancelled
			}
		}
	}
	left := result.Chosen - result.Moved
	if result.Moved < expected && !m.Dry && err == nil { // a concurrent redrive took some
		left = 0
		err = deadletter.Each(ctx, cl, topics, m.Filter.chooses(), func(*deadletter.Letter) error {
			left++
			return nil
		})
	}
	printed := c.Object(result, func(w io.Writer) { fmt.Fprintln(w, m.text(&result, left)) })
	if m.Dry { // a prediction is not a failure
		var refusals []error
		refusals, err = deadletter.Refusals(err)
		for _, one := range refusals {
			c.Notice("would fail: %s", safetext.Escape(cli.ErrorText(one)))
		}
	}
	list := deadletter.Separate(err)
	if len(list) > 1 && c.Output != cli.OutputJSON { // the caller prints the last
		for _, one := range list[:len(list)-1] {
			fmt.Fprintf(c.Stderr, "millrace: %s\n", safetext.Escape(cli.ErrorText(one)))
		}
		err = verb.Advised(cli.ErrorText(list[len(list)-1]), err)
	}
	if errors.Is(err, protocol.UnknownTopic) { // the default advice would blame c.Args[0]
		err = cli.WithCode(cli.ExitNotFound, fmt.Errorf("destinations: %s", err))
	}
	return errors.Join(printed, err)
}

// text formats the result.
func (m *DeadMove) text(r *deadMoved, left int64) string {
	verb := "dropped"
	switch {
	case m.Back && m.Dry:
		verb = "would put back"
	case m.Back:
		verb = "put back"
	case m.Dry:
		verb = "would drop"
	}
	text := fmt.Sprintf("%s %s of %s", verb, cli.Plural(int(r.Moved), "dead letter"), r.Topic)
	if left > 0 {
		text += fmt.Sprintf(", %d left", left)
	}
	if r.Cancelled > 0 {
		text += fmt.Sprintf("; skipped %s of cancelled flows, which dlq drop removes", cli.Plural(int(r.Cancelled), "step"))
	}
	return text
}

// move redrives or drops at most most dead letters of one topic.
func (m *DeadMove) move(ctx context.Context, cl *client.Client, topic string, confirmed *counted, most uint64) (stats client.RedriveStats, err error) {
	filter := func(r *client.Record) bool {
		d := deadletter.Of(r)
		return confirmed.has(&d) && m.Filter.chooses().Match(&d)
	}
	if m.Back {
		stats, err = cl.Redrive(ctx, topic, client.RedriveOptions{Rate: m.Rate, Limit: most, Into: m.Into, OnlyFailed: m.OnlyFailed, Filter: filter, DryRun: m.Dry})
	} else {
		stats.Redriven, err = cl.DropDeadLetters(ctx, topic, filter, most)
	}
	if tooMany, ok := errors.AsType[*protocol.Error](err); ok && tooMany.Code == protocol.TooLarge && tooMany.Setting == "consumer_in_flight" {
		err = fmt.Errorf("%w; raise it with: millrace queues set %s %s consumer_in_flight=100000 max_in_flight=100000", err, topic, client.DeadLetterSubscription)
	}
	return stats, err
}
