// Package jobstatus implements millrace jobs status and jobs cancel.
package jobstatus

import (
	"context"
	"flag"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/api/jobs"
	"github.com/millrace-mq/millrace/protocol"
)

// Command is millrace jobs status.
var Command = cli.Command{
	Name:    "jobs status",
	Args:    "QUEUE ADDRESS | QUEUE TICKET | QUEUE TOPIC",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Show the state and result of a job, or wait for its end",
	Help: "# Naming the job\n" +
		"Name the job by the address (emails/0@17) or ticket (emails/0#4) that produce printed. If several messages " +
		"share the ticket, --id chooses among them.\n" +
		"You can also give TOPIC and --id. That works within the topic's id_window, or longer if the ID is a UUID of " +
		"version 7.\n" +
		"# States\n" +
		"A job that has not ended is delayed, ready, leased or retrying. It ends as acked, dead, expired or cancelled. " +
		"If compaction has removed the outcome, the state is settled.\n" +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"message","queue","state","ended","attempts","error","next_attempt","holder","lease_until","ended_at","result","topic_id","result_error","redriven_to","superseded_by"}. ` +
		"The exit code is 3 if there is no such job. With --wait it is 4 if the job has not ended in time, and 1 if its " +
		"state at the end is not acked.",
	Prepare: `millrace produce emails hi --id welcome-7 -q; millrace consume emails --queue mailer --exec 'echo sent' --result -n 1 -q > sent 2>&1`,
	Examples: "millrace jobs status mailer emails/0@0 # its state, attempts and last error\n" +
		"millrace jobs status mailer emails --id welcome-7 --wait 1m # wait for its result",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := options{command: "jobs status"}
		o.register(fs)
		cli.DurationVar(fs, &o.wait, "wait", 0, "wait up to `DURATION` for the job to end")
		fs.BoolVar(&o.follow, "follow", false, "if the job was replaced or redriven, show the last job that this leads to, as --wait does")
		return o.run
	},
}

// CancelCommand is millrace jobs cancel.
var CancelCommand = cli.Command{
	Name:    "jobs cancel",
	Args:    Command.Args,
	MinArgs: 2, MaxArgs: 2,
	Summary: "Cancel a job in any state",
	Help: "Names the job and prints its status as jobs status does. A running handler is told when its lease is next extended. " +
		"A delayed job is cancelled for every queue of the topic. For a job that was redriven, the copy is cancelled.\n" +
		"The command can be repeated. The exit code is 3 if there is no such job, and 1 if it had already ended in another way.",
	Prepare: `millrace produce emails hi --id welcome-7 -q; millrace queues create emails mailer`,
	Examples: "millrace jobs cancel mailer emails/0@0 # by its address\n" +
		"millrace jobs cancel mailer emails --id welcome-7 # by its ID",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := options{command: "jobs cancel", cancel: true}
		o.register(fs)
		return o.run
	},
}

type options struct {
	command   string
	cancel    bool
	follow    bool
	id        string
	topicID   string
	partition verb.Partition
	wait      time.Duration
}

func (o *options) register(fs *flag.FlagSet) {
	fs.StringVar(&o.id, "id", "", "the message of TOPIC with this `ID`")
	verb.PartitionVar(fs, &o.partition, "look for the ID only in partition `N`")
	fs.StringVar(&o.topicID, "topic-id", "", "find the job only if the topic still has this `ID`, from topics show -o json or HTTP")
}

// job reads the command's second argument.
func (o *options) job(arg string) (topic string, job client.Job, err error) {
	switch {
	case strings.Contains(arg, "#") && !o.partition.Given:
		t, err := protocol.ParseTicket(arg)
		return t.Topic, client.JobWithTicket(t.Partition, t.Index).WithID(o.id), err
	case o.id != "" && o.partition.Given:
		return arg, client.JobWithID(o.id).InPartition(o.partition.Number), protocol.ValidTopic(arg)
	case o.id != "":
		return arg, client.JobWithID(o.id), protocol.ValidTopic(arg)
	}
	a, err := protocol.ParseAddress(arg)
	return a.Topic, client.JobAt(a.Partition, a.Offset), err
}

func (o *options) run(ctx context.Context, c *cli.Call) error {
	if o.partition.Given && o.id == "" {
		return cli.Usagef("%s: --partition requires --id", o.command)
	}
	queue := c.Args[0]
	topic, job, err := o.job(c.Args[1])
	if err != nil {
		return cli.Usagef("%s: give an address, a ticket, or a topic and --id: %w", o.command, err)
	}
	if _, err := jobs.ParseTopicID(o.topicID, jobs.Hexadecimal, func(uint64) bool { return false }); err != nil && o.topicID != "" {
		return cli.Usagef("%s: --topic-id takes the 16 hexadecimal digits that topics show -o json prints, or the decimal topic_id of HTTP", o.command)
	}
	named := *c
	named.Args = []string{topic, queue}
	return verb.WithClient(ctx, &named, func(cl *client.Client) error {
		topicID, _ := jobs.ParseTopicID(o.topicID, jobs.Hexadecimal, func(id uint64) bool { // checked above; 0 without the flag
			info, err := cl.DescribeTopic(ctx, topic)
			return err == nil && info.ID == id
		})
		if o.cancel {
			return cancel(ctx, c, cl, topic, queue, job.InTopic(topicID))
		}
		if o.follow {
			job = job.Follow()
		}
		s, err := jobs.Status(ctx, ctx, cl, topic, queue, job.InTopic(topicID), o.wait)
		if err == nil {
			err = show(c, topic, queue, s, jobs.RedrivenTo(ctx, cl, topic, queue, s, func(string) bool { return true }))
		}
		switch {
		case err != nil || o.wait == 0 || s.State == protocol.StateAcked:
			return err
		case s.Ended():
			return fmt.Errorf("the job is %s", s.State)
		}
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("the job has not ended within %s", o.wait))
	})
}

func cancel(ctx context.Context, c *cli.Call, cl *client.Client, topic, queue string, job client.Job) error {
	q, err := cl.Queue(topic, queue)
	if err != nil {
		return err
	}
	s, err := q.Cancel(ctx, job)
	if err == nil {
		err = show(c, topic, queue, s, "")
	}
	if err == nil && s.State != protocol.StateCancelled {
		return fmt.Errorf("the job was already %s", s.State)
	}
	return err
}

func show(c *cli.Call, topic, queue string, s client.JobStatus, redrivenTo string) error {
	name := protocol.Address{Topic: topic, Partition: s.Partition, Offset: s.Offset}.String()
	if s.Offset == client.NoOffset {
		name = protocol.Ticket{Topic: topic, Partition: s.Partition, Index: s.Ticket}.String()
	}
	if c.Output != cli.OutputJSON && c.Output != cli.OutputCSV {
		_, err := io.WriteString(c.Stdout, name+" "+Text(queue, s)+factLine("redriven to", redrivenTo))
		return err
	}
	rows := c.Rows("message", "queue", "state", "ended", "attempts", "error", "next_attempt", "holder", "lease_until", "ended_at", "result", "topic_id", "result_error", "redriven_to", "superseded_by")
	rows.Add(name, queue, s.State.String(), s.Ended(), s.Attempts, s.Error, timeText(s.NextAttempt), s.Holder, timeText(s.LeaseUntil), timeText(s.EndedAt), s.Result,
		fmt.Sprintf("%016x", s.TopicID), s.ResultError, redrivenTo, s.SupersededBy)
	return rows.Flush()
}

// Text describes a status in lines for people.
func Text(queue string, s client.JobStatus) string {
	var b strings.Builder
	fmt.Fprintf(&b, "in %s: %s, %s\n", cli.Printable(queue), s.State, cli.Plural(s.Attempts, "attempt"))
	for _, fact := range [][2]string{{"next attempt", timeText(s.NextAttempt)}, {"worker", s.Holder}, {"leased until", timeText(s.LeaseUntil)},
		{"ended", timeText(s.EndedAt)}, {"last error", s.Error}, {"result", s.Result}, {"no result", s.ResultError}} {
		b.WriteString(factLine(fact[0], fact[1]))
	}
	return b.String()
}

func factLine(name, value string) string {
	if value == "" {
		return ""
	}
	return fmt.Sprintf("  %-12s  %s\n", name, cli.Printable(value))
}

func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return record.RFC3339(uint64(t.UnixNano()))
}
