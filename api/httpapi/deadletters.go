package httpapi

import (
	"cmp"
	"errors"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/binding"
)

const (
	maxReasons        = 1000    // groups of one response
	maxCountedLetters = 100_000 // letters that one response groups, or that one page examines
)

type letterFilter struct {
	topicPath
	Reason  string   `query:"reason" json:"reason" doc:"A regular expression (RE2) that matches part of \"reason: error\"."`
	Since   *moment  `query:"since" json:"since" doc:"Only letters that died at this time or later."`
	Until   *moment  `query:"until" json:"until" doc:"Only letters that died at this time or earlier."`
	Queue   string   `query:"queue" json:"queue" doc:"Only letters of this queue."`
	Group   string   `query:"group" json:"group" doc:"Only letters of this consumer group."`
	Letters []string `query:"letter" json:"letters" range:"1-1000" doc:"Only these, each by its dead_letter or origin address."`

	Contains string `query:"contains" json:"contains" doc:"Only letters with this text in their error, key, value or a header's value, in any case."`
	Pattern  string `query:"pattern" json:"pattern" long:"yes" doc:"Only letters of this group of the reasons by pattern."`
	headerChoice
}

// parseLetterFilter converts the filter of a request.
func (a admin) parseLetterFilter(in *letterFilter) (f jobs.LetterFilter, err error) {
	f = jobs.LetterFilter{Since: valueOr(in.Since, moment{}).at, Queue: in.Queue, Group: in.Group,
		Contains: in.Contains, Pattern: in.Pattern, Addresses: map[protocol.Address]bool{}}
	if in.Until != nil {
		f.Until = &in.Until.at
	}
	if f.Reason, err = a.compile("reason", in.Reason); err != nil {
		return f, err
	}
	if f.Headers, err = in.pattern(); err != nil {
		return f, err
	}
	for _, text := range in.Letters {
		address, err := protocol.ParseAddress(text)
		if err != nil {
			return f, err
		}
		f.Addresses[address] = true
	}
	return f, nil
}

// selectLetters turns the filter of a request into a selection of dead letters. If the request accepts partial results,
// it also records the unavailable partitions of the selected topics.
func (a admin) selectLetters(in *letterFilter) (s jobs.LetterSelection, err error) {
	f, err := a.parseLetterFilter(in)
	if err != nil {
		return s, err
	}
	s, err = jobs.SelectLetters(a.ctx, a.Client, a.available, in.Topic, f)
	slices.Sort(s.Topics)       // pages continue from an address
	if a.available.Required() { // a page fails only if it reaches an unavailable partition
		return s, err
	}
	for _, topic := range s.Topics { // every page names all that is unavailable
		a.available.SkipAll(topic)
	}
	return s, err
}

type listLettersInput struct {
	letterFilter
	page
	partialChoice
}

// deadLetter has the fields of `millrace dlq export`.
type deadLetter struct {
	jobs.LetterFacts
	Lane          string `json:"lane,omitzero" enum:"critical,high,low,background"`
	FlowCancelled bool   `json:"flow_cancelled,omitzero" doc:"It was cancelled, or is a step of a cancelled flow, so a redrive skips it."`
	errorSummary
}

type deadLetterList struct {
	Letters []withContent[deadLetter] `json:"dead_letters" doc:"dead_letter and origin are addresses: topic/partition@offset."`
	unqueued
	paged
	omissions
}

// listDeadLetters returns a page of the letters that match a filter. A filter may match few letters, so a page also
// ends after a bounded number of letters and bytes have been examined. It can then be empty and still have a cursor.
func listDeadLetters(a admin, in *listLettersInput) (deadLetterList, error) {
	out, size := deadLetterList{Letters: []withContent[deadLetter]{}}, 0
	from, badAfter := in.address()
	s, err := a.selectLetters(&in.letterFilter)
	if err := cmp.Or(badAfter, err); err != nil {
		return out, err
	}
	// Wait until the memory budget has room for a page with content.
	if err := a.awaitListRoom(); err != nil {
		return out, err
	}
	var last protocol.Address
	examined, scanned := 0, 0
	flows := jobtrack.NewCancellationChecker(raw.Of(a.Client), time.Now)
	err = s.Examine(a.ctx, from, func(d *jobs.Letter) error {
		selected := s.Match(d)
		// The page ends when enough has been examined, or when a selected letter no longer fits.
		if examined == a.maxLetters || scanned >= maxScanBytes || selected && (len(out.Letters) == int(in.Limit) || a.quota.ReplyFull(size)) {
			return errPageFull
		}
		last, examined, scanned = d.Address, examined+1, scanned+len(d.Record.Key)+len(d.Record.Value)
		if !selected {
			return nil
		}
		content, err := a.holdContent(&d.Record)
		if err != nil {
			return err
		}
		letter := deadLetter{d.Facts(), laneText(d.Lane.Number()), d.FlowCancelled(a.ctx, a.available, flows),
			summarizeError(d.Error)}
		out.Letters, size = append(out.Letters, withContent[deadLetter]{letter, content}), size+content.size()
		return nil
	})
	if errors.Is(err, errPageFull) {
		out.Next, err = last.String(), nil
	}
	if examined == 0 && err == nil {
		out.WithoutQueue = s.WithoutQueue(a.ctx)
	}
	return out, err
}

type reasonList struct {
	Total     uint64   `json:"total" doc:"Letters counted."`
	Truncated bool     `json:"truncated" doc:"Counting stopped at 100,000 letters or 1,000 reasons."`
	Reasons   []reason `json:"reasons" doc:"The most frequent first."`
	unqueued
	omissions
}

// unqueued explains an empty list of dead letters.
type unqueued struct {
	WithoutQueue []string `json:"topics_without_queue,omitzero" doc:"In an empty list: dead-letter topics whose messages are left out, because they have no queue dead-letters."`
}

type reason struct {
	Reason  string  `json:"reason" doc:"max-attempts, rejected, expired or poison."`
	Error   string  `json:"error" doc:"The consumer's last reason; its pattern if the letters of the group differ."`
	Count   uint64  `json:"count"`
	First   instant `json:"first"`
	Last    instant `json:"last"`
	Example string  `json:"example" doc:"The address of one letter."`
	Filter  string  `json:"filter" doc:"The value of the parameter reason, or with by=pattern of the parameter pattern, that selects these letters."`

	Queues []string `json:"queues,omitzero" doc:"The queues in which these letters died, at most 100."`
	Groups []string `json:"groups,omitzero" doc:"The consumer groups in which these letters died, at most 100."`
	errorSummary
}

type reasonsInput struct {
	letterFilter
	By string `query:"by" default:"error" enum:"error,pattern" doc:"pattern joins errors that differ only in their stacks and in IDs: words with a digit, other than status codes, and email addresses."`
	partialChoice
}

// listReasons counts the selected letters by the reason of their death. Each group has the filter that selects exactly
// its letters.
func listReasons(a admin, in *reasonsInput) (reasonList, error) {
	out, groups := reasonList{Reasons: []reason{}}, jobs.LetterGroups{}
	s, err := a.selectLetters(&in.letterFilter)
	if err != nil {
		return out, err
	}
	err = s.Each(a.ctx, func(d *jobs.Letter) error {
		why := d.Why()
		if in.By == "pattern" {
			why = d.Pattern()
		}
		if out.Total == maxCountedLetters || !groups.Fits(why, maxReasons) {
			return errPageFull
		}
		groups.Add(why, d)
		out.Total++
		return nil
	})
	if out.Truncated = errors.Is(err, errPageFull); out.Truncated {
		err = nil
	}
	if out.Total == 0 && err == nil {
		out.WithoutQueue = s.WithoutQueue(a.ctx)
	}
	for _, g := range groups.Sorted() {
		r := reason{Reason: g.Reason, Error: g.Error, Count: g.Count, First: instantOf(g.First), Last: instantOf(g.Last), Example: g.Example.String(), Filter: g.Name, Queues: g.Queues}
		r.Groups = g.Groups
		if in.By != "pattern" {
			// A regular expression matches an invalid byte as U+FFFD, which this conversion puts in its place.
			valid := string([]rune(g.Name))
			r.Filter = "^" + regexp.QuoteMeta(valid) + "$"
		} else if g.ErrorsDiffer {
			// No single error stands for the group, so its pattern is shown instead.
			r.Error = strings.TrimPrefix(g.Name, g.Reason+": ")
		}
		r.errorSummary = summarizeError(r.Error)
		out.Reasons = append(out.Reasons, r)
	}
	return out, err
}

type dropInput struct {
	letterFilter
	All     bool   `query:"all" json:"all" doc:"Required if there is no filter."`
	Limit   uint64 `query:"limit" json:"limit" doc:"At most this many letters. Default: no limit."`
	Preview bool   `query:"preview" json:"preview" doc:"Count without changing anything. A redrive also reports the letters that it would refuse."`
}

type redriveInput struct {
	dropInput
	Into       string `query:"into" json:"into" doc:"Publish to this topic, for all its queues and readers, instead of returning each letter to the queue or group that failed it."`
	OnlyFailed bool   `query:"only_failed" json:"only_failed" doc:"Changes nothing, but cannot be combined with into."`
}

type movedLetters struct {
	Selected uint64  `json:"selected" doc:"Letters that match, up to limit. Those that a redrive refuses are included, and do not count toward limit."`
	Moved    uint64  `json:"moved" doc:"Letters that were redriven or dropped; 0 in a preview."`
	Refused  uint64  `json:"refused,omitzero" doc:"Only in the preview of a redrive: letters that would stay, such as those that a schema refuses. They do not count toward limit."`
	Newest   instant `json:"newest,omitzero" doc:"When the last selected letter died. Pass it as until to leave out letters that die after a preview."`
	Error    string  `json:"error,omitzero" doc:"Why the others were not moved, or would not be. They remain dead letters."`

	Cancelled uint64 `json:"cancelled,omitzero" doc:"Cancelled jobs and steps of cancelled flows, which a redrive skips. They remain dead letters, and do not count toward limit."`
}

// failures is not 0 if some letters could not be moved, which makes the status 207. The letters that a preview expects
// to be refused do not count.
func (m movedLetters) failures() int {
	if m.Refused > 0 { // a prediction is not a failure
		return 0
	}
	return len(m.Error)
}

func redrive(a admin, in *redriveInput) (movedLetters, error) {
	if in.OnlyFailed && in.Into != "" {
		return movedLetters{}, badRequest(`give either "only_failed" or "into"`)
	}
	return a.moveLetters(in, true)
}

type redriveQueueInput struct {
	queuePath
	Reason   string  `query:"reason" json:"reason" doc:"A regular expression (RE2) that matches part of \"reason: error\"."`
	Since    *moment `query:"since" json:"since" doc:"Only letters that died at this time or later."`
	Until    *moment `query:"until" json:"until" doc:"Only letters that died at this time or earlier."`
	Contains string  `query:"contains" json:"contains" doc:"Only letters with this text in their error, key, value or a header's value, in any case."`
	Limit    uint64  `query:"limit" json:"limit" doc:"At most this many letters. Default: no limit."`
	Preview  bool    `query:"preview" json:"preview" doc:"Count without changing anything."`
}

// redriveQueue returns a queue's letters to that queue only. It reads only the queue's own dead-letter topic, so it
// needs no rights on those of other queues.
func redriveQueue(a admin, in *redriveQueueInput) (movedLetters, error) {
	filter, err := a.parseLetterFilter(&letterFilter{Queue: in.Queue, Reason: in.Reason, Since: in.Since, Until: in.Until, Contains: in.Contains})
	if err != nil {
		return movedLetters{}, err
	}
	filter.Origin = in.Topic
	info, err := a.DescribeSubscription(a.ctx, in.Topic, in.Queue)
	if err != nil {
		return movedLetters{}, err
	}
	letters := jobs.LetterTopicOf(in.Topic, &info.Spec)
	if letters == "" { // the queue discards them
		return movedLetters{}, nil
	}
	if _, err := a.DescribeTopic(a.ctx, letters); errors.Is(err, protocol.UnknownTopic) { // the first letter creates it
		return movedLetters{}, nil
	}
	s := jobs.LetterSelection{LetterFilter: filter, Client: a.Client, View: a.available, Topics: []string{letters}}
	return a.moveSelected(s, &redriveInput{dropInput: dropInput{Limit: in.Limit, Preview: in.Preview}}, true)
}

func drop(a admin, in *dropInput) (movedLetters, error) {
	return a.moveLetters(&redriveInput{dropInput: *in}, false)
}

// moveLetters redrives or drops the selected letters, or previews that. A request without a filter must say "all", so
// that a forgotten filter does not move everything. If some letters were moved before an error, the response reports
// both; otherwise the error is returned.
func (a admin) moveLetters(in *redriveInput, redrive bool) (out movedLetters, err error) {
	byText := in.Reason+in.Contains+in.Pattern+in.Match+in.Queue+in.Group != ""
	filtered := byText || in.Since != nil || in.Until != nil || len(in.Letters) > 0
	if !filtered && !in.All && !in.Preview {
		return out, badRequest(`give a filter, or "all":true for every dead letter`)
	}
	s, err := a.selectLetters(&in.letterFilter)
	if err != nil {
		return out, err
	}
	return a.moveSelected(s, in, redrive)
}

// moveSelected is moveLetters for a selection that is already made.
func (a admin) moveSelected(s jobs.LetterSelection, in *redriveInput, redrive bool) (out movedLetters, err error) {
	tally, err := s.Count(a.ctx, in.Limit)
	if err != nil {
		return out, err
	}
	if !redrive && !in.Preview && tally.Selected > 0 {
		if err := a.Ask(a.ctx, protocol.OpBind, "", &binding.Request{}, nil); err != nil { // the broker cannot tell a drop from other acks
			return out, err
		}
	}
	stats, err := tally.Move(a.ctx, redrive, client.RedriveOptions{Limit: in.Limit, Into: in.Into, DryRun: in.Preview})
	out = movedLetters{Selected: tally.Selected, Moved: stats.Redriven, Newest: instantOf(tally.Newest), Cancelled: stats.Cancelled}
	// In a preview, letters that would be refused are part of the answer and no failure of the request.
	if in.Preview {
		var refusals []error
		refusals, err = jobs.RedriveRefusals(err)
		out.Moved = 0
		if len(refusals) > 0 {
			out.Refused, out.Error = stats.Failed, errors.Join(refusals...).Error()
		}
	}
	if err == nil {
		return out, nil
	}
	out.Error = err.Error()
	if out.Moved > 0 {
		return out, nil
	}
	p := problemOf(err)
	p.Detail = out.Error // names the letters
	return out, p
}
