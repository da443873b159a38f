package queues

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// The code in job*.go implements millrace jobs status, jobs flow and jobs cancel.

// StatusCommand is millrace jobs status.
var StatusCommand = cli.Command{
	Name:    "jobs status",
	Args:    "QUEUE ADDRESS | QUEUE TICKET | QUEUE TOPIC",
	MinArgs: 2, MaxArgs: 2,
	Summary: "Show the state and result of a job, or wait for its end",
	Help: "# Naming the job\n" +
		"Name the job by the address (emails/0@17) or ticket (emails/0#4) that produce printed. If several messages " +
		"share the ticket, --id chooses among them.\n" +
		"You can also give TOPIC and --id. That works within the topic's id_window, or longer if the ID is a UUID of " +
		"version 7. Without --partition, --id also takes the ID of a Python task's handle or of a Django result.\n" +
		"# States\n" +
		"A job that has not ended is delayed, ready, leased or retrying. It ends as acked, dead, expired or cancelled. " +
		"If compaction has removed the outcome, the state is settled. So it is if the job does not match the queue's " +
		"filter, and the status then says filtered.\n" +
		"# Flows and progress\n" +
		"A job that returned successors or a batch is acked, and its status names the next job. --follow and --wait " +
		"answer for the current step of the flow instead. While the parts of a batch run, that state is waiting. jobs flow " +
		"shows all steps.\n" +
		"During --wait, each new step and each change of the progress is reported on standard error, unless -q is given.\n" +
		"# Results\n" +
		"Text output shows the first 1,000 bytes of a result, and JSON and CSV have all of it. --result-only follows the " +
		"job and prints only its whole result. The exit code is then 1 if the job is not acked, or its result was not kept.\n" +
		"# Output and exit codes\n" +
		"With -o json: " +
		`{"message","queue","state","ended","attempts","error","next_attempt","holder","lease_until","ended_at","result","topic_id","result_error","redriven_to","superseded_by",` +
		`"progress","result_bytes","continued","continued_by","continued_in","batch","parts","parts_ended","batch_cancelled","chained","filtered","result_base64"}. ` +
		"chained means that the status is that of a later step.\n" +
		"The exit code is 3 if there is no such job. With --wait it is 4 if the job has not ended in time, and 1 if its " +
		"state at the end is not acked.",
	Prepare: `millrace produce emails hi --id welcome-7 -q; millrace consume emails --queue mailer --exec 'echo sent' --result -n 1 -q > sent 2>&1`,
	Examples: "millrace jobs status mailer emails/0@0 # its state, attempts and last error\n" +
		"millrace jobs status mailer emails --id welcome-7 --wait 1m # wait for its result\n" +
		"millrace jobs status mailer emails/0@0 --result-only > result.txt # save the result",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := statusOptions{selection: selection{command: "jobs status"}}
		o.register(fs)
		cli.DurationVar(fs, &o.wait, "wait", 0, "wait up to `DURATION` for the job to end")
		fs.BoolVar(&o.follow, "follow", false, "if the job has continued, or was replaced or redriven, show the last job that this leads to, as --wait does")
		fs.BoolVar(&o.requireWorker, "require-worker", false, "fail at once with exit code 1 if the job has not ended and its queue has no worker")
		fs.BoolVar(&o.resultOnly, "result-only", false, "print only the result, unchanged")
		return func(ctx context.Context, c *cli.Call) error {
			if o.resultOnly && !isText(c) {
				return cli.Usagef("jobs status: --result-only cannot be used with -o %s", c.Output)
			}
			return o.withJob(ctx, c, o.status)
		}
	},
}

// CancelCommand is millrace jobs cancel.
var CancelCommand = cli.Command{
	Name:    "jobs cancel",
	Args:    StatusCommand.Args,
	MinArgs: 2, MaxArgs: 2,
	Summary: "Cancel a job in any state",
	Help: "Names the job and prints its status as jobs status does. A running handler is told when its lease is next extended. " +
		"The topic's other queues and groups still get the message, also if it is delayed. " +
		"For a job that was redriven, the copy is cancelled.\n" +
		"# Flows\n" +
		"For a job that has continued, the current step of its flow is cancelled, or the unfinished parts and the callback " +
		"of its batch. If that ends several jobs, the command asks for the queue's name on standard input, unless --yes is given. " +
		"Cancelling a part ends only that part, and the callback still runs.\n" +
		"# Exit codes\n" +
		"The command can be repeated. The exit code is 3 if there is no such job, and 1 if it had already ended in another way.",
	Prepare: `millrace produce emails hi --id welcome-7 -q; millrace queues create emails mailer`,
	Examples: "millrace jobs cancel mailer emails/0@0 # by its address\n" +
		"millrace jobs cancel mailer emails --id welcome-7 # by its ID",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := selection{command: "jobs cancel"}
		o.register(fs)
		confirmed := cancellation{verb.ConsentFlags(fs, "cancelled")}
		return func(ctx context.Context, c *cli.Call) error { return o.withJob(ctx, c, confirmed.run) }
	},
}

// selection is the flags that name a job.
type selection struct {
	command   string
	id        string
	topicID   string
	partition verb.Partition
}

// target is the job that a command line names.
type target struct {
	client *client.Client
	queueRef
	job client.Job
}

// queueRef is a queue of a topic.
type queueRef struct{ topic, queue string }

// of returns the queue to which the status s belongs, when it was requested in the queue p. If the request followed a
// flow to a later step, that step may be in another topic or queue.
func (p queueRef) of(s client.JobStatus) queueRef {
	if s.Chained {
		return queueRef{s.Topic, s.Queue}
	}
	return p
}

func (o *selection) register(fs *flag.FlagSet) {
	fs.StringVar(&o.id, "id", "", "the message, Python task or Django result of TOPIC with this `ID`")
	verb.PartitionVar(fs, &o.partition, "look for the ID only in partition `N`")
	fs.StringVar(&o.topicID, "topic-id", "", "find the job only if the topic still has this `ID`, from topics show -o json or HTTP")
}

// job parses the command's second argument, which names a job: as a ticket, as a topic if --id is given, or else as an
// address. With a ticket, --id chooses among the messages that share it.
func (o *selection) job(arg string) (topic string, job client.Job, err error) {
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

// withJob connects, and calls run for the job that the arguments name. A job that is named only by --id is looked up
// first, since the ID may be that of a Python task. --topic-id can be hexadecimal or decimal, so a text that could be
// either is resolved by comparing it with the topic's actual ID.
func (o *selection) withJob(ctx context.Context, c *cli.Call, run func(context.Context, *cli.Call, target) error) error {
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
	// named is the call with the topic as its first argument.
	named := *c
	named.Args = []string{topic, queue}
	return verb.WithClient(ctx, &named, func(cl *client.Client) error {
		topicID, _ := jobs.ParseTopicID(o.topicID, jobs.Hexadecimal, func(id uint64) bool { // checked above; 0 without the flag
			info, err := cl.DescribeTopic(ctx, topic)
			return err == nil && info.ID == id
		})
		hasPosition := job != client.JobWithID(o.id)
		if hasPosition {
			job = job.InTopic(topicID)
		} else if job, err = jobs.TaskJob(ctx, cl, topic, o.id, topicID); err != nil {
			return err
		}
		return run(ctx, c, target{cl, queueRef{topic, queue}, job})
	})
}

type statusOptions struct {
	selection
	follow     bool
	resultOnly bool
	wait       time.Duration

	requireWorker bool
}

// status prints a job's status or only its result, after waiting for its end if --wait is given. When it waits or
// prints only the result, it fails unless the job has succeeded, so that scripts can rely on the exit code.
func (o *statusOptions) status(ctx context.Context, c *cli.Call, t target) error {
	q, err := t.client.Queue(t.topic, t.queue)
	if err != nil {
		return err
	}
	// Set Follow for a wait too, because a short wait may end before it has followed the job by itself.
	if o.follow || o.resultOnly || o.wait != 0 {
		t.job = t.job.Follow()
	}
	if o.requireWorker {
		t.job = t.job.RequireWorker()
	}
	var source jobs.Source[client.Job, client.JobStatus] = q
	if !c.Quiet {
		source = reportingQueue{q, c, t.queueRef}
	}
	s, err := jobs.Await(ctx, ctx, source, t.job, o.wait)
	if err != nil {
		return err
	}
	if !o.resultOnly {
		at := t.of(s)
		if err := show(c, at, s, jobs.RedrivenTo(ctx, t.client, at.topic, at.queue, s, func(string) bool { return true })); err != nil {
			return err
		}
	}
	mustSucceed := o.wait != 0 || o.resultOnly
	switch {
	case o.wait != 0 && !s.Ended():
		return cli.WithCode(cli.ExitTimeout, fmt.Errorf("the job has not ended within %s", o.wait))
	case mustSucceed && s.State != protocol.StateAcked:
		return fmt.Errorf("the job is %s", stateText(s))
	case !o.resultOnly:
		return nil
	case s.ResultError != "":
		return fmt.Errorf("the job has no result: %s", s.ResultError)
	}
	return printResult(c, s.Result)
}

// reportingQueue is a queue whose waits report steps and progress on standard error.
type reportingQueue struct {
	*client.Queue
	c     *cli.Call
	place queueRef
}

// Wait implements jobs.Source. While it waits, it prints a notice whenever the job reports progress or its flow moves
// on.
func (q reportingQueue) Wait(ctx context.Context, job client.Job) (s client.JobStatus, err error) {
	reported := ""
	for s, err = range q.Watch(ctx, job) {
		hasProgress := s.Chained || s.Progress != ""
		if err != nil || s.Ended() || !hasProgress {
			continue
		}
		if line := progressLine(q.place.of(s), s); line != reported {
			q.c.Notice("%s", line)
			reported = line
		}
	}
	return s, err
}
