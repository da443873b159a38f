package queues

import (
	"context"
	"errors"
	"flag"
	"fmt"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

const idUsage = "the current job of the message, Python task or Django result with this `ID`"

const (
	twoJobs    = `millrace produce emails hi ho -q; millrace queues create emails mailer`
	failingJob = `millrace produce emails hi -q; millrace queues create emails mailer backoff_min=1h backoff_max=1h; ` +
		`millrace consume emails --queue mailer --exec 'exit 1' -n 1 --idle 1s -q > failed 2>&1 || true`
)

// The commands jobs retry, jobs dead-letter and jobs purge.
var (
	JobsRetry = jobsCommand("retry", protocol.OpMessageRetry, "Retry messages of a queue now",
		"Ends the retry delay of each message. Its count of attempts stays.", failingJob,
		"millrace jobs retry mailer emails/0@0 # do not wait for the backoff")
	JobsDeadLetter = jobsCommand("dead-letter", protocol.OpMessageDead, "Move messages of a queue to the dead letters",
		"Each ready or retrying message gets a dead letter with the reason rejected, the user and its last error.", twoJobs,
		"millrace jobs dead-letter mailer emails/0@0 emails/0@1 # dlq redrive brings them back")
	JobsPurge = jobsCommand("purge", protocol.OpMessagePurge, "Discard messages of a queue",
		"Each ready or retrying message counts as purged and gets no dead letter. It stays in the topic and in other queues. "+
			"A part of a batch is accepted only together with all other unfinished parts; jobs cancel ends one part. "+
			"Asks for the queue's name on standard input, unless --yes is given.", twoJobs,
		"millrace jobs purge mailer emails/0@1 --yes # queues purge discards all of them")
)

// jobsCommand builds a jobs command that applies op to messages of a queue, which are given by address or by --id. A
// purge asks for confirmation, and with --dry-run only inspects the messages.
func jobsCommand(name string, op protocol.Opcode, summary, help, prepare, examples string) cli.Command {
	return cli.Command{
		Name:    "jobs " + name,
		Args:    "QUEUE ADDRESS ...",
		MinArgs: 2, MaxArgs: -1,
		Summary: summary,
		Help: "# What it does\n" + help + "\npeek prints the addresses, which must be of one topic. Leased and settled messages are left alone, so the command can be repeated.\n" +
			"With --id, give a topic in place of the addresses. The command then acts on the job that jobs status --follow shows.\n" +
			"# Output and exit codes\n" +
			`With -o json, one line each: {"message","outcome"}. The outcome is done, ready (it had no delay to end), leased, settled, missing or failed. ` +
			"The exit code is 3 if a message was leased, settled or missing.",
		Prepare:  prepare,
		Examples: examples,
		Setup: func(fs *flag.FlagSet) cli.RunFunc {
			id := fs.String("id", "", idUsage)
			var agree *verb.Consent
			if op == protocol.OpMessagePurge {
				agree = verb.ConsentFlags(fs, "purged")
			}
			return func(ctx context.Context, c *cli.Call) (err error) {
				topic, addresses, err := parseAddresses(c.Args[1:], *id)
				if err != nil {
					return cli.Usagef("jobs %s: %w", name, err)
				}
				queue, op := c.Args[0], op
				// named is the call with the topic as its only argument.
				named := *c
				named.Args = []string{topic}
				return verb.WithClient(ctx, &named, func(cl *client.Client) error {
					if *id != "" {
						var at protocol.Address
						if at, queue, err = LocateJob(ctx, cl, topic, queue, *id); err != nil {
							return err
						}
						topic, addresses = at.Topic, []protocol.Address{at}
					}
					if agree != nil {
						if ctx, err = verb.BindToPrompt(ctx, cl, agree.Dry, op, topic, queue); err != nil {
							return err
						}
						effect := fmt.Sprintf("This discards %s of the queue %s of %s.", cli.Plural(len(addresses), "message"), queue, topic)
						ok, err := agree.Ask(c, queue, effect)
						if err != nil {
							return err
						}
						if !ok {
							op = protocol.OpMessageInspect
						}
					}
					results, err := jobs.Act(ctx, cl, op, topic, queue, addresses)
					if err != nil {
						return verb.AdviseSubscription(topic, queue, err)
					}
					return printOutcomes(c, results, op == protocol.OpMessageInspect)
				})
			}
		},
	}
}

// parseAddresses reads one or more addresses or, if there is an ID, only a topic.
func parseAddresses(args []string, id string) (topic string, addresses []protocol.Address, err error) {
	if id != "" {
		if len(args) > 1 || protocol.ValidTopic(args[0]) != nil {
			return "", nil, errors.New("with --id, give one topic and no address")
		}
		return args[0], nil, nil
	}
	for _, text := range args {
		a, err := protocol.ParseAddress(text)
		if err != nil {
			return "", nil, err
		}
		addresses = append(addresses, a)
	}
	return addresses[0].Topic, addresses, nil
}

// printOutcomes prints what a jobs command did to each message, or with dry what a purge would do. It returns an error
// if a partition failed, or if a message was left alone because it was leased, settled or missing.
func printOutcomes(c *cli.Call, results []jobs.Result, dry bool) error {
	out, skipped := c.Rows("message", "outcome"), 0
	var failed error
	for _, r := range results {
		switch {
		case r.Outcome == jobs.Ready && dry:
			r.Outcome = "would be purged"
		case r.Outcome == jobs.Failed && failed == nil:
			failed = fmt.Errorf("partition %d: %w", r.Address.Partition, r.Err)
		case r.Outcome == jobs.Leased, r.Outcome == jobs.Settled, r.Outcome == jobs.Missing:
			skipped++
		}
		if r.Reason != "" {
			fmt.Fprintf(c.Stderr, "%s is not a job: %s\n", r.Address, cli.Printable(r.Reason))
		}
		out.Add(r.Address.String(), string(r.Outcome))
	}
	if failed == nil && skipped > 0 {
		failed = cli.WithCode(cli.ExitNotFound, fmt.Errorf("left alone: %s of %d", cli.Plural(skipped, "message"), len(results)))
	}
	return errors.Join(failed, out.Flush())
}
