package queues

import (
	"cmp"
	"context"
	"flag"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol/flow"
)

// FlowsCommand is millrace jobs flows.
var FlowsCommand = cli.Command{
	Name:    "jobs flows",
	Args:    "QUEUE TOPIC",
	MinArgs: 2, MaxArgs: 2,
	Summary: "List a queue's open flows, oldest first",
	Help: "A flow is open while it has an unfinished step in the queue. FIRST is the job that began it, which may be in another " +
		"topic. STEP is the length of its longest chain, so it keeps growing in a loop. Pass JOB to jobs flow or jobs cancel.\n" +
		"UNSETTLED counts its ready, leased and retrying steps, and BATCHES its callbacks that wait for parts. " +
		"The broker reads the queue's backlog once for every 100 flows.\n" +
		"# Output\n" +
		`With -o json, one line each: {"first","started","step","job","type","unsettled","delayed","batches"}.`,
	Prepare:  `millrace topics create reports; millrace queues create reports builder`,
	Examples: "millrace jobs flows builder reports # which flows have not ended?",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		var limit int64
		cli.CountVar(fs, &limit, "limit", flow.MaxPage, "list at most `N` flows")
		return func(ctx context.Context, c *cli.Call) error {
			if limit == 0 {
				return cli.Usagef("jobs flows: --limit must be at least 1")
			}
			at := queueRef{topic: c.Args[1], queue: c.Args[0]}
			named := *c
			named.Args = []string{at.topic, at.queue}
			return verb.WithClient(ctx, &named, func(cl *client.Client) error { return listFlows(ctx, c, cl, at, limit) })
		}
	},
}

// listFlows prints up to limit flows of a queue that have not ended, from the oldest. It reports partitions that it had
// to leave out as an error.
func listFlows(ctx context.Context, c *cli.Call, cl *client.Client, at queueRef, limit int64) error {
	view, err := manage.AvailabilityOf(ctx, cl, at.topic)
	if err != nil {
		return err
	}
	out := c.Rows("first", "started", "step", "job", "type", "unsettled", "delayed", "batches")
	var after flow.Cursor
	more := true
	for more && limit > 0 {
		var flows []jobs.OpenFlow
		flows, more, err = jobs.OpenFlows(ctx, cl, view, at.topic, at.queue, after, int(min(limit, flow.MaxPage)))
		if err != nil {
			return verb.AdviseSubscription(at.topic, at.queue, err)
		}
		for _, f := range flows {
			began := time.Unix(0, f.At)
			started, jobType := recordjson.TimeText(began), f.Type
			if isText(c) {
				started = cli.HumanSpan(max(0, c.Now().Sub(began))) + " ago"
				jobType = cmp.Or(verb.FirstLine(f.Type, maxDetail), "-")
			}
			// Release 0.6.0 did not store the start time of a flow.
			if f.At == 0 {
				started = ""
			}
			out.Add(f.First.String(), started, f.Depth+1, f.Job(at.topic), jobType, f.Jobs, f.Delayed, f.Batches)
			after = f.Cursor()
		}
		limit -= flow.MaxPage
	}
	if err := out.Flush(); err != nil {
		return err
	}
	if more {
		c.Notice("there are newer flows; raise --limit")
	}
	return verb.Omitted(view)
}
