package queues

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"io"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	anyState  = "any"
	maxDetail = 80 // characters of a user's text in the table
)

// FlowCommand is millrace jobs flow.
var FlowCommand = cli.Command{
	Name:    "jobs flow",
	Args:    StatusCommand.Args,
	MinArgs: 2, MaxArgs: 2,
	Summary: "Show the steps of a flow and the parts of its batches",
	Help: "# Steps\n" +
		"Name the job as for jobs status. It is step 1, and each further step continues the one before it. The copy of a " +
		"redriven job, and a job that replaced another, are steps too. Of several successors, the last is the next step. The " +
		"others of step 2 are listed as 2+1, 2+2 and so on, up to 100; name one to see its own steps. If another " +
		"job returned step 1, its address is printed first.\n" +
		"# Batches\n" +
		"A step that returned a batch counts its parts by state. Part 7 of step 2 is listed as 2.7; if that part has " +
		"continued, the row shows the current job of its chain. The next step is the callback.\n" +
		"The table lists unfinished parts first, and then those that failed. JSON and CSV keep the order of the batch.\n" +
		"# Output and exit codes\n" +
		"With -o json, one line for each step and each listed part: " +
		`{"step","part","message","queue","type","state","ended","attempts","progress","error","result","result_bytes","parent","continued_by","parts","part_states","batch_cancelled","flow_cancelled","filtered","also","result_base64"}. ` +
		"part is 0 for a step. An additional successor has its number in both part and also. A result of more than 1,000 bytes has only its size. The exit code is 3 if there is no such job.",
	Prepare: `millrace produce reports monthly --id report-7 -q; millrace queues create reports builder`,
	Examples: "millrace jobs flow builder reports --id report-7 # where is this flow?\n" +
		"millrace jobs flow builder reports/0@0 --state dead --parts 10000 # all parts that have died",
	Setup: func(fs *flag.FlagSet) cli.RunFunc {
		o := flowOptions{selection: selection{command: "jobs flow"}}
		o.register(fs)
		cli.CountVar(fs, &o.steps, "steps", 1000, "show at most `N` steps")
		cli.CountVar(fs, &o.parts, "parts", 10, "list at most `N` parts of each batch; all are counted")
		o.state = cli.ChoiceVar(fs, "state", anyState, "list only the parts in this `STATE`, such as leased or dead",
			"ready", "leased", "retrying", "waiting", "acked", "dead", "expired", "cancelled", "settled")
		return func(ctx context.Context, c *cli.Call) error {
			if o.steps == 0 {
				return cli.Usagef("jobs flow: --steps must be at least 1")
			}
			return o.withJob(ctx, c, o.run)
		}
	},
}

type flowOptions struct {
	selection
	steps, parts int64
	state        *string
}

// flowRow is a step, or a part or an additional successor that the step returned.
type flowRow struct {
	client.FlowStep
	step, part int // from 1; part is 0 for a step
	also       int // equal to part for an additional successor, and otherwise 0
}

func (r *flowRow) name() string { return queueRef{r.Topic, r.Queue}.name(r.Status) }

// run prints the flow that begins at the job t, as a table or as rows. If --steps cut it short, it says how to see the
// rest.
func (o *flowOptions) run(ctx context.Context, c *cli.Call, t target) error {
	rows, cutAt, err := o.read(ctx, t, isText(c))
	if err != nil {
		return err
	}
	if isText(c) {
		_, err = io.WriteString(c.Stdout, flowText(rows))
	} else {
		err = printFlowRows(c, rows)
	}
	if cutAt != nil {
		c.Notice("the flow goes on; raise --steps, or run: millrace jobs flow %s %s", display.ShellWord(cutAt.Queue), cutAt.name())
	}
	return err
}

// read follows a flow, which is a chain of jobs that each return the next, from the job t for up to --steps steps. Each
// step's row is followed by rows for its further successors and for the parts of its batch; unfinishedFirst is as for
// partRows. If the flow goes on beyond the limit, cutAt is the last step that was read.
func (o *flowOptions) read(ctx context.Context, t target, unfinishedFirst bool) (rows []flowRow, cutAt *flowRow, err error) {
	steps := int(min(o.steps, math.MaxInt32))
	var last flowRow
	for {
		q, err := t.client.Queue(t.topic, t.queue)
		if err != nil {
			return nil, nil, err
		}
		f, err := q.Flow(ctx, t.job, steps-last.step, client.MaxParts)
		if err != nil {
			return nil, nil, err
		}
		for _, step := range f.Steps {
			last = flowRow{FlowStep: step, step: last.step + 1}
			rows = append(rows, last)
			if step.Also != nil {
				rows = append(rows, alsoRows(&last)...)
			}
			if step.Batch != nil {
				rows = append(rows, o.partRows(&last, unfinishedFirst)...)
				// Drop the parts once they have their rows, because a long flow can have millions.
				step.Batch.Parts = nil
			}
		}
		if !f.More {
			return rows, nil, nil
		}
		if last.step == steps {
			return rows, &last, nil
		}
		// The answer ended at a batch, because it had listed too many parts. Go on with the callback.
		callback := last.Status.ContinuedBy
		t.queueRef, t.job = queueRef{last.Topic, last.Queue}, client.JobAt(callback.Partition, callback.Offset).InTopic(last.Status.TopicID)
	}
}

// partRows returns the rows for the parts of a batch that have the selected state, up to the limit o.parts.
// unfinishedFirst sorts them first, so that the limit does not hide the unfinished ones.
func (o *flowOptions) partRows(of *flowRow, unfinishedFirst bool) (rows []flowRow) {
	for i, part := range of.Batch.Parts {
		if *o.state == anyState || part.State.String() == *o.state {
			rows = append(rows, flowRow{client.FlowStep{Topic: of.Topic, Queue: of.Queue, Status: part, Type: part.Type}, of.step, i + 1, 0})
		}
	}
	if unfinishedFirst {
		slices.SortStableFunc(rows, func(a, b flowRow) int {
			return cmp.Compare(jobs.PartRank(a.Status.State), jobs.PartRank(b.Status.State))
		})
	}
	return rows[:min(int64(len(rows)), o.parts)]
}

// alsoRows returns a row for each additional successor of a step. A job can return several successors, of which only
// the last is the flow's next step.
func alsoRows(of *flowRow) (rows []flowRow) {
	for i, s := range of.Also.Jobs {
		also := client.FlowStep{Topic: s.Topic, Queue: s.Queue, Status: s, Type: s.Type}
		rows = append(rows, flowRow{FlowStep: also, step: of.step, part: i + 1, also: i + 1})
	}
	return rows
}

// printFlowRows prints the steps and parts of a flow with all their fields, for JSON and CSV.
func printFlowRows(c *cli.Call, rows []flowRow) error {
	out := c.Rows("step", "part", "message", "queue", "type", "state", "ended", "attempts", "progress", "error", "result", "result_bytes",
		"parent", "continued_by", "parts", "part_states", "batch_cancelled", "flow_cancelled", "filtered", "also", "result_base64")
	for _, r := range rows {
		s, states := r.Status, map[string]int{}
		if r.Batch != nil {
			for state, n := range r.Batch.States {
				states[state.String()] = n
			}
		}
		text, encoded := resultCells(s)
		out.Add(r.step, r.part, r.name(), r.Queue, r.Type, s.State.String(), s.Ended(), s.Attempts, s.Progress, s.Error, text, resultBytes(s),
			r.Parent, jobs.Next(s), s.Parts, states, s.BatchCancelled, r.FlowCancelled, s.Filtered, r.also, encoded)
	}
	return out.Flush()
}

// flowText formats a flow as a table. A step that is not stored yet has a row too, so that the flow does not look finished.
func flowText(rows []flowRow) string {
	table := cli.NewTextTable()
	table.Add([]string{"STEP", "JOB", "QUEUE", "TYPE", "STATE", "ATTEMPTS", "DETAIL"})
	var last flowRow
	for _, r := range rows {
		number := strconv.Itoa(r.step)
		switch {
		case r.part == 0:
			last = r
		case r.also != 0:
			number += "+" + strconv.Itoa(r.also)
		default:
			number += "." + strconv.Itoa(r.part)
		}
		table.Add([]string{number, r.name(), r.Queue, cmp.Or(verb.FirstLine(r.Type, maxDetail), "-"), stateText(r.Status), strconv.Itoa(r.Status.Attempts), r.detail()})
	}
	if s := last.Status; s.Continued && jobs.Next(s) == "" {
		state, detail := protocol.StateWaiting, "the successor is not stored yet"
		if s.Batch {
			detail = "the callback: " + batchText(s)
		}
		if s.BatchCancelled {
			state, detail = protocol.StateCancelled, "the callback does not run"
		}
		table.Add([]string{strconv.Itoa(last.step + 1), "-", "-", "-", state.String(), "0", detail})
	}
	if parent := rows[0].Parent; parent != "" {
		return "returned by " + cli.Printable(parent) + "\n" + table.String()
	}
	return table.String()
}

// detail returns the DETAIL column of jobs flow, the one fact that matters most about the job: that it was
// cancelled, a summary of its batch or successors, its due time, or its result. For an unfinished or failed job it is
// the progress, or else the last error, or else the worker.
func (r *flowRow) detail() string {
	s := r.Status
	switch {
	case r.FlowCancelled:
		return "(cancelled) " + verb.FirstLine(display.ErrorLine(s.Error), maxDetail)
	case r.Batch != nil:
		return "batch of " + cli.Plural(s.Parts, "part") + stateCounts(r.Batch.States)
	case r.Also != nil:
		return cli.Plural(r.Also.Total+1, "successor")
	case r.also != 0 && s.Continued:
		return "has further steps"
	case s.State == protocol.StateDelayed:
		return "due at " + recordjson.TimeText(s.NextAttempt)
	case s.ResultBytes > 0:
		return "result of " + cli.HumanSize(int64(s.ResultBytes))
	case s.State == protocol.StateAcked: // the error of an earlier attempt no longer matters
		return verb.FirstLine(cmp.Or(s.Result, s.ResultError), maxDetail)
	}
	return verb.FirstLine(cmp.Or(s.Progress, display.ErrorLine(s.Error), s.Holder), maxDetail)
}

// stateCounts is a list such as ": 160 ready, 37 acked", or empty.
func stateCounts(states map[protocol.MessageState]int) string {
	var counts []string
	for _, state := range slices.Sorted(maps.Keys(states)) {
		counts = append(counts, fmt.Sprint(states[state], " ", state))
	}
	if len(counts) == 0 {
		return ""
	}
	return ": " + strings.Join(counts, ", ")
}
