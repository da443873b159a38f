package queues

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// askActivity asks the broker for a queue's diagnosis, rates and workers.
func askActivity(ctx context.Context, cl *client.Client, topic, name string) (*activity.Queue, error) {
	q := new(activity.Queue)
	err := raw.Of(cl).Ask(ctx, protocol.OpSubscriptionActivity, topic, &protocol.SubscriptionName{Name: name}, q)
	return q, err
}

// listNotes are the lines below a list of queues that name their filters, and the jobs behind open transactions.
type listNotes []string

// eachQueue calls take with the description and the figures of each queue of a topic. It also collects the notes that
// are printed below the table: about jobs that wait behind open transactions, a queue's filter, and how many messages
// the filter has kept out.
func (n *listNotes) eachQueue(ctx context.Context, c *cli.Call, cl *client.Client, view *manage.Availability, topic string,
	take func(*protocol.SubscriptionInfo, *manage.QueueCounts, *activity.Figures)) error {
	for s, err := range view.Subscriptions(ctx, cl, topic) {
		if err != nil {
			return err
		}
		f, err := askActivity(ctx, cl, topic, s.Spec.Name)
		if errors.Is(err, protocol.UnknownSubscription) { // deleted meanwhile
			continue
		}
		if err != nil {
			return err
		}
		counts, _ := manage.CountsOf(ctx, cl, topic, &s, &f.Figures) // a list has no partitions
		take(&s, &counts, &f.Figures)
		if held := f.Held(); held.Messages > 0 {
			*n = append(*n, fmt.Sprintf("%s of %s: %s", display.Escape(s.Spec.Name), topic, held))
		}
		n.addFilter(c, topic, &s.Spec, f.Unexamined)
		if !isText(c) || c.Quiet { // JSON and CSV have columns for the rest
			continue
		}
		for _, kept := range keptOutCounts(&counts) {
			if kept.n > 0 {
				*n = append(*n, fmt.Sprintf("%s of %s: %d of %d accepted were %s",
					display.Escape(s.Spec.Name), topic, kept.n, counts.Accepted, kept.name))
			}
		}
		if terms := termsOf(withdrawnCounts(&counts)); len(terms) > 0 {
			*n = append(*n, fmt.Sprintf("%s of %s: %s", display.Escape(s.Spec.Name), topic, strings.Join(terms, ", ")))
		}
	}
	return nil
}

// addFilter adds a note that names a queue's filter, and the number of messages that the filter has yet to examine.
// JSON gets no note, because its rows have both.
func (n *listNotes) addFilter(c *cli.Call, topic string, spec *protocol.SubscriptionSpec, unexamined uint64) {
	if spec.Match == "" || c.Output == cli.OutputJSON || c.Quiet {
		return
	}
	line := fmt.Sprintf("%s of %s takes only %s", display.Escape(spec.Name), topic, cli.Printable(spec.Match))
	if unexamined > 0 {
		line += fmt.Sprintf(", and has %s to examine", cli.Plural(int(unexamined), "message"))
	}
	*n = append(*n, line)
}

func (n listNotes) print(c *cli.Call) {
	for _, line := range n {
		fmt.Fprintln(c.Stderr, line)
	}
}

// printActivity prints the diagnosis of a queue, its rates and times, and a table of its workers. Figures that rarely
// apply appear only when they do.
func printActivity(w io.Writer, q *activity.Queue) {
	span := func(seconds *float64) string {
		if seconds == nil {
			return "-"
		}
		return cli.HumanSpan(time.Duration(min(*seconds, 1e9) * float64(time.Second)))
	}
	figures := cli.NewTextTable()
	figures.Add([]string{"  per second", fmt.Sprintf("%s published, %s acked, %s failed", plain(q.Published), plain(q.Acked), plain(q.Failed))})
	if q.Expired > 0 {
		figures.Add([]string{"  expired per second", plain(q.Expired)})
	}
	figures.Add([]string{"  oldest ready job", span(q.OldestReady)})
	if q.BehindTransaction > 0 {
		figures.Add([]string{"  behind a transaction", fmt.Sprintf("%d, for up to %s", q.BehindTransaction, span(&q.TransactionAge))})
	}
	if q.Unexamined > 0 {
		figures.Add([]string{"  wait for the filter", fmt.Sprint(q.Unexamined)})
	}
	figures.Add([]string{"  time in handler", span(q.Handler)})
	figures.Add([]string{"  time to drain", span(q.Drain)})
	for _, rule := range q.Suspended {
		figures.Add([]string{"  suspended rule", string(rule)})
	}
	if q.Job != "" {
		figures.Add([]string{"  job to trace", q.Job})
	}
	fmt.Fprintf(w, "%s\n\n%s\n", q.Diagnosis, figures)
	if q.LastMinute != nil {
		printLastMinute(w, q.LastMinute, q.Partitions)
	}
	if len(q.Workers) == 0 {
		return
	}
	workers := cli.NewTextTable()
	workers.Add([]string{"  WORKER", "STATE", "LAST SEEN", "ACKED", "FAILED", "HOLDS", "OLDEST LEASE"})
	for _, k := range q.Workers {
		seen, oldest := "now", "-"
		if k.LastSeen > 0 {
			seen = span(&k.LastSeen) + " ago"
		}
		if l := k.Oldest; l != nil {
			oldest = fmt.Sprintf("%d@%d for %s", l.Partition, l.Offset, span(&l.Age))
		}
		name := display.Escape(k.Name)
		if k.Clients > 1 {
			name += fmt.Sprintf(" (%d clients)", k.Clients)
		}
		workers.Add([]string{"  " + name, string(k.State), seen, fmt.Sprint(k.Acked), fmt.Sprint(k.Failed), fmt.Sprint(k.Held), oldest})
	}
	fmt.Fprintf(w, "%s\n", workers)
}

// printLastMinute prints what happened to a queue's jobs in the last minute. Each section is a sum of counts, without
// those that are 0, and with unusual ones marked. Two equations then show how the backlog and the leased jobs got to
// their present numbers. The heading says if the counts cover less time, or not all of the queue's partitions.
func printLastMinute(w io.Writer, m *activity.LastMinute, partitions int) {
	scope := fmt.Sprintf("%.0f s", m.Seconds)
	short := m.Seconds < (activity.Window - activity.Interval).Seconds()
	// The time is that of the partition with the shortest record, as after a change of leader. The others may cover
	// more.
	if short && m.Partitions > 1 {
		scope = "at least " + scope
	}
	if m.Partitions < partitions {
		scope += fmt.Sprintf(", %d of %d partitions", m.Partitions, partitions)
	}
	table := cli.NewTextTable()
	for _, section := range m.Sections {
		var terms []string
		for _, line := range section.Lines {
			switch {
			case line.Unusual:
				terms = append(terms, fmt.Sprintf("%d %s*", line.Count, line.Label))
			case line.Count > 0:
				terms = append(terms, fmt.Sprintf("%d %s", line.Count, line.Label))
			}
		}
		text := strings.Join(terms, " + ")
		switch {
		case len(terms) == 0:
			text = "0"
		case section.Total == nil:
			text = strings.Join(terms, ", ")
		case len(terms) > 1:
			text = fmt.Sprintf("%d = %s", *section.Total, text)
		}
		table.Add([]string{"  " + strings.ToLower(section.Title), text})
	}
	jobs, leases := m.Jobs, m.Leases
	table.Add([]string{"  backlog", fmt.Sprintf("%d before + %d entered - %d left = %d now", jobs.Before, jobs.Added, jobs.Removed, jobs.Now)})
	table.Add([]string{"  with workers", fmt.Sprintf("%d before + %d delivered - %d ended = %d now", leases.Before, leases.Added, leases.Removed, leases.Now)})
	fmt.Fprintf(w, "Last minute (%s; * marks what is unusual)\n%s\n", scope, table)
}

// plain has no exponent.
func plain(v float64) string { return strconv.FormatFloat(v, 'f', -1, 64) }
