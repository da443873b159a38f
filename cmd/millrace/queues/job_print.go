package queues

import (
	"encoding/base64"
	"fmt"
	"io"
	"strings"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

func isText(c *cli.Call) bool { return c.Output != cli.OutputJSON && c.Output != cli.OutputCSV }

func (p queueRef) name(s client.JobStatus) string {
	return jobs.Name(p.topic, s.Partition, s.Offset, s.Ticket)
}

// resultBytes returns the size of a job's result. A status has either the result itself or, for a large one, its size.
func resultBytes(s client.JobStatus) int { return max(s.ResultBytes, len(s.Result)) }

// resultCells returns a job's result as text, or in base64 if it is not UTF-8.
func resultCells(s client.JobStatus) (text, encoded string) {
	if utf8.ValidString(s.Result) {
		return s.Result, ""
	}
	return "", base64.StdEncoding.EncodeToString([]byte(s.Result))
}

// show prints the status s of a job in the queue at: as lines for people, or as one row with all fields for JSON and
// CSV. redrivenTo is the address of the job's copy if it was redriven, or "".
func show(c *cli.Call, at queueRef, s client.JobStatus, redrivenTo string) error {
	if isText(c) {
		_, err := io.WriteString(c.Stdout, at.name(s)+" "+StatusText(at.queue, s)+factLine("redriven to", redrivenTo))
		return err
	}
	rows := c.Rows("message", "queue", "state", "ended", "attempts", "error", "next_attempt", "holder", "lease_until", "ended_at", "result", "topic_id", "result_error", "redriven_to", "superseded_by",
		"progress", "result_bytes", "continued", "continued_by", "continued_in", "batch", "parts", "parts_ended", "batch_cancelled", "chained", "filtered", "result_base64")
	text, encoded := resultCells(s)
	rows.Add(at.name(s), at.queue, s.State.String(), s.Ended(), s.Attempts, s.Error, recordjson.TimeText(s.NextAttempt), s.Holder, recordjson.TimeText(s.LeaseUntil), recordjson.TimeText(s.EndedAt), text,
		fmt.Sprintf("%016x", s.TopicID), s.ResultError, redrivenTo, s.SupersededBy,
		s.Progress, resultBytes(s), s.Continued, jobs.Next(s), s.ContinuedIn, s.Batch, s.Parts, s.PartsEnded, s.BatchCancelled, s.Chained, s.Filtered, encoded)
	return rows.Flush()
}

// printResult prints a result as it is. On a terminal it also ends the line.
func printResult(c *cli.Call, result string) error {
	if cli.IsTerminal(c.Stdout) && !strings.HasSuffix(result, "\n") {
		result += "\n"
	}
	_, err := io.WriteString(c.Stdout, result)
	return err
}

// StatusText describes a status in lines for people.
func StatusText(queue string, s client.JobStatus) string {
	var b strings.Builder
	fmt.Fprintf(&b, "in %s: %s, %s\n", cli.Printable(queue), stateText(s), cli.Plural(s.Attempts, "attempt"))
	progress := s.Progress
	if s.Batch { // the line of the batch says the same
		progress = ""
	}
	for _, fact := range [][2]string{
		{"progress", progress},
		{"next attempt", recordjson.TimeText(s.NextAttempt)},
		{"worker", s.Holder},
		{"leased until", recordjson.TimeText(s.LeaseUntil)},
		{"ended", recordjson.TimeText(s.EndedAt)},
		{"last error", s.Error},
		{"result", shorten(s.Result, protocol.MaxResult)},
		{"large result", largeResultText(s)},
		{"no result", s.ResultError},
		{"batch", batchText(s)},
		{"continued by", continuationText(s)},
	} {
		b.WriteString(factLine(fact[0], fact[1]))
	}
	return b.String()
}

// stateText is the state for people.
func stateText(s client.JobStatus) string {
	if s.Filtered {
		return s.State.String() + " (filtered)"
	}
	return s.State.String()
}

// largeResultText gives the size of a result that is too large for the status, and says how to get it. It returns ""
// for any other job.
func largeResultText(s client.JobStatus) string {
	if s.ResultBytes == 0 {
		return ""
	}
	return cli.HumanSize(int64(s.ResultBytes)) + "; jobs status --result-only prints it"
}

// batchText says how far the batch of jobs that a job returned has got, or "" if it returned none.
func batchText(s client.JobStatus) string {
	switch {
	case !s.Batch:
		return ""
	case s.BatchCancelled:
		return cli.Plural(s.Parts, "part") + ", cancelled"
	}
	return fmt.Sprintf("%d of %s ended", s.PartsEnded, cli.Plural(s.Parts, "part"))
}

// continuationText names the job with which a flow continues after s, or says why that is not known yet. It returns ""
// if nothing follows.
func continuationText(s client.JobStatus) string {
	switch next := jobs.Next(s); {
	case !s.Continued || s.BatchCancelled:
		return ""
	case next != "":
		return next + " in " + s.ContinuedIn
	case s.Batch && s.PartsEnded < s.Parts:
		return "its callback, when all parts have ended"
	}
	return "a job that is not stored yet, or cannot be found"
}

// progressLine describes a job that has not ended in one line.
func progressLine(at queueRef, s client.JobStatus) string {
	line := fmt.Sprintf("%s in %s: %s", at.name(s), at.queue, s.State)
	if s.Progress != "" {
		line += ", " + s.Progress
	}
	return cli.Printable(line)
}

// shorten cuts a text to a number of bytes, and marks the cut.
func shorten(text string, limit int) string {
	if len(text) <= limit {
		return text
	}
	return string(jobwire.Prefix([]byte(text[:limit+1]), limit)) + "…"
}

func factLine(name, value string) string {
	if value == "" {
		return ""
	}
	return fmt.Sprintf("  %-12s  %s\n", name, cli.Printable(value))
}
