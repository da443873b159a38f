package queues

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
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

// MoveDead redrives or drops dead letters of the topic c.Args[0], and prints how many. It first counts the selected
// letters and calls m.Ask. It then moves no more than that count, even if further letters have arrived. In a dry run, a
// refusal is only reported, and does not fail the command.
//
// Errors: those of the client, after printing the partial result.
func MoveDead(ctx context.Context, c *cli.Call, cl *client.Client, m *DeadMove) error {
	s, err := m.Filter.apply(ctx, cl, new(manage.Availability), c.Args[0])
	if err != nil {
		return err
	}
	// Count the selected letters, and ask.
	tally, err := s.Count(ctx, 0)
	if err != nil {
		return err
	}
	result := deadMoved{Topic: c.Args[0], Chosen: int64(tally.Selected), DryRun: m.Dry}
	expected := result.Chosen
	if m.Limit > 0 {
		expected = min(expected, m.Limit)
	}
	if len(tally.Queues) > 1 {
		c.Notice("these are the letters of several queues or groups (%s); --queue or --group selects those of one",
			countsByQueue(tally.Queues))
	}
	if expected == 0 {
		noteQueuesWithLetters(ctx, c, s)
	}
	if expected > 0 && !m.Dry {
		if ok, err := m.Ask(expected); err != nil || !ok {
			return err
		}
	}
	// Move the letters, and print the result.
	stats, err := tally.Move(ctx, m.Back, client.RedriveOptions{Rate: m.Rate, Limit: uint64(expected), Into: m.Into, DryRun: m.Dry})
	result.Moved, result.Cancelled = int64(stats.Redriven), stats.Cancelled
	left := result.Chosen - result.Moved
	// Fewer letters were moved than expected, so a concurrent redrive has taken some. Count again how many are left.
	if result.Moved < expected && !m.Dry && err == nil {
		left = 0
		err = s.Each(ctx, func(*jobs.Letter) error {
			left++
			return nil
		})
	}
	printErr := c.Object(result, func(w io.Writer) { fmt.Fprintln(w, m.text(&result, left)) })
	if m.Dry { // a prediction is not a failure
		var refusals []error
		refusals, err = jobs.RedriveRefusals(err)
		for _, one := range refusals {
			c.Notice("would fail: %s", display.Escape(cli.ErrorText(one)))
		}
	}
	// Print all errors but the last, which the caller prints.
	list := jobs.SeparateErrors(err)
	if len(list) > 1 && c.Output != cli.OutputJSON {
		for _, one := range list[:len(list)-1] {
			fmt.Fprintf(c.Stderr, "millrace: %s\n", display.Escape(cli.ErrorText(one)))
		}
		err = verb.Advised(cli.ErrorText(list[len(list)-1]), err)
	}
	// Drop the error's code, because the default advice would blame the dead-letter topic for a missing destination.
	if errors.Is(err, protocol.UnknownTopic) {
		err = cli.WithCode(cli.ExitNotFound, fmt.Errorf("destinations: %s", err))
	}
	return errors.Join(printErr, err)
}

// noteQueuesWithLetters is called when a command has found no dead letters. It explains messages that do not count as
// letters. With --queue or --group, it names those that do have letters, in case the name was mistyped.
func noteQueuesWithLetters(ctx context.Context, c *cli.Call, s jobs.LetterSelection) {
	for _, topic := range s.WithoutQueue(ctx) {
		c.Notice("%s has messages, which count as dead letters only once it has their queue: "+
			"millrace queues create %[1]s dead-letters", topic)
	}
	asked := "queue " + s.Queue
	if s.Group != "" {
		asked = "group " + display.Escape(s.Group)
	} else if s.Queue == "" {
		return
	}
	s.Queue, s.Group = "", ""
	tally, err := s.Count(ctx, 0)
	if err == nil && len(tally.Queues) > 0 { // the result stands without the notice
		c.Notice("found no dead letter of the %s, but %s", asked, countsByQueue(tally.Queues))
	}
}

// countsByQueue formats a Tally.Queues.
func countsByQueue(queues map[string]uint64) string {
	var list []string
	for _, name := range slices.Sorted(maps.Keys(queues)) {
		list = append(list, fmt.Sprintf("%d of %s", queues[name], display.Escape(name)))
	}
	return strings.Join(list, ", ")
}

// text says how many dead letters were put back or dropped, or would be, how many are left, and how many were skipped
// because their flows were cancelled.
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
		text += fmt.Sprintf("; skipped %s; to remove only those: millrace dlq drop %s", cli.Plural(int(r.Cancelled), "cancelled job"), m.Filter.cancelledSelection(r.Topic))
	}
	return text
}
