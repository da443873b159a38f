package httpapi

import (
	"cmp"
	"errors"
	"maps"
	"math"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/api/deadletter"
	"github.com/millrace-mq/millrace/internal/message/binding"
	"github.com/millrace-mq/millrace/internal/message/cancelledflow"
	"github.com/millrace-mq/millrace/protocol"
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
	Letters []string `query:"letter" json:"letters" range:"1-1000" doc:"Only these, each by its dead_letter or origin address."`

	Contains string `query:"contains" json:"contains" doc:"Only letters with this text in their error, key, value or a header's value, in any case."`
	Pattern  string `query:"pattern" json:"pattern" long:"yes" doc:"Only letters of this group of the reasons by pattern."`
}

// letterSelection is a validated filter and the topics that hold the letters.
type letterSelection struct {
	deadletter.Filter
	topics    []string
	queue     string
	until     *moment
	addresses map[protocol.Address]bool // empty = any
}

func (a admin) selectLetters(in *letterFilter) (s letterSelection, err error) {
	s.queue, s.until, s.addresses = in.Queue, in.Until, map[protocol.Address]bool{}
	s.Contains, s.Pattern = in.Contains, in.Pattern
	if s.Reason, err = a.compile("reason", in.Reason); err != nil {
		return s, err
	}
	if in.Since != nil {
		s.Since = in.Since.at
	}
	for _, text := range in.Letters {
		address, err := protocol.ParseAddress(text)
		if err != nil {
			return s, err
		}
		s.addresses[address] = true
	}
	s.topics, s.Origin, err = deadletter.Topics(a.ctx, a.Client, in.Topic)
	slices.Sort(s.topics)
	if err == nil && len(s.addresses) > 0 {
		s.Only = deadletter.Locate(a.ctx, a.Client, a.available, s.topics, slices.Collect(maps.Keys(s.addresses))...)
	}
	return s, err
}

func (s *letterSelection) selects(d *deadletter.Letter) bool {
	switch {
	case !s.Match(d):
		return false
	case s.until != nil && d.DiedAt().After(s.until.at):
		return false
	case s.queue != "" && s.queue != d.Subscription:
		return false
	}
	return len(s.addresses) == 0 || s.addresses[d.Address] || s.addresses[d.Origin]
}

// eachLetter calls take for the selected letters, until it returns an error.
func (a admin) eachLetter(s *letterSelection, take func(*deadletter.Letter) error) error {
	return a.examineLetters(s, protocol.Address{}, func(d *deadletter.Letter) error {
		if !s.selects(d) {
			return nil
		}
		return take(d)
	})
}

// examineLetters calls take for all letters in the selection's topics from an address on, until it returns an error.
func (a admin) examineLetters(s *letterSelection, from protocol.Address, take func(*deadletter.Letter) error) error {
	for _, topic := range s.topics {
		if topic < from.Topic {
			continue
		}
		partitions, err := a.partitions(topic, partitionChoice{})
		if err != nil {
			return err
		}
		for _, n := range a.available.Available(topic, partitions) {
			var offset uint64
			if topic == from.Topic && n < from.Partition {
				continue
			} else if topic == from.Topic && n == from.Partition {
				offset = from.Offset
			}
			err := deadletter.EachFrom(a.ctx, a.Client, topic, n, offset, &deadletter.Filter{Only: s.Only}, take)
			if err != nil && !errors.Is(err, protocol.UnknownSubscription) { // without its queue a topic has no waiting letters
				return err
			}
		}
	}
	return nil
}

type listLettersInput struct {
	letterFilter
	page
	partialChoice
}

// deadLetter has the fields of `millrace dlq export`.
type deadLetter struct {
	deadletter.Facts
	Lane          string `json:"lane,omitzero" enum:"critical,high,low,background"`
	FlowCancelled bool   `json:"flow_cancelled,omitzero" doc:"It is a step of a cancelled flow, so a redrive skips it."`
}

type deadLetterList struct {
	Letters []withContent[deadLetter] `json:"dead_letters" doc:"dead_letter and origin are addresses: topic/partition@offset."`
	paged
	omissions
}

func listDeadLetters(a admin, in *listLettersInput) (deadLetterList, error) {
	out, size := deadLetterList{Letters: []withContent[deadLetter]{}}, 0
	from, badAfter := in.address()
	s, err := a.selectLetters(&in.letterFilter)
	if err := cmp.Or(badAfter, err); err != nil {
		return out, err
	}
	if err := a.awaitListRoom(); err != nil {
		return out, err
	}
	var last protocol.Address
	examined, scanned := 0, 0
	flows := cancelledflow.New(a.Client)
	err = a.examineLetters(&s, from, func(d *deadletter.Letter) error {
		selected := s.selects(d)
		if examined == a.maxLetters || scanned >= maxScanBytes || selected && (len(out.Letters) == int(in.Limit) || a.share.ReplyFull(size)) {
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
		letter := deadLetter{d.Facts(), laneText(d.Lane.Number()), d.FlowCancelled(a.ctx, flows)}
		out.Letters, size = append(out.Letters, withContent[deadLetter]{letter, content}), size+content.size()
		return nil
	})
	if errors.Is(err, errPageFull) {
		out.Next, err = last.String(), nil
	}
	return out, err
}

type reasonList struct {
	Total     uint64   `json:"total" doc:"Letters counted."`
	Truncated bool     `json:"truncated" doc:"Counting stopped at 100,000 letters or 1,000 reasons."`
	Reasons   []reason `json:"reasons" doc:"The most frequent first."`
	omissions
}

type reason struct {
	Reason  string  `json:"reason" doc:"max-attempts, rejected, expired or poison."`
	Error   string  `json:"error" doc:"The consumer's last reason; its pattern if the letters of the group differ."`
	Count   uint64  `json:"count"`
	First   instant `json:"first"`
	Last    instant `json:"last"`
	Example string  `json:"example" doc:"The address of one letter."`
	Filter  string  `json:"filter" doc:"The value of the parameter reason, or with by=pattern of the parameter pattern, that selects these letters."`
}

func diedAt(d *deadletter.Letter) instant { return instant(max(0, d.DiedAt().Sub(time.Unix(0, 0)))) }

type reasonsInput struct {
	letterFilter
	By string `query:"by" default:"error" enum:"error,pattern" doc:"pattern joins errors that differ only in IDs: words with a digit, other than status codes, and email addresses."`
	partialChoice
}

func listReasons(a admin, in *reasonsInput) (reasonList, error) {
	out, places := reasonList{Reasons: []reason{}}, map[string]int{}
	s, err := a.selectLetters(&in.letterFilter)
	if err != nil {
		return out, err
	}
	err = a.eachLetter(&s, func(d *deadletter.Letter) error {
		why, died := d.Why(), diedAt(d)
		if in.By == "pattern" {
			why = d.Pattern()
		}
		i, seen := places[why]
		if out.Total == maxCountedLetters || !seen && len(out.Reasons) == maxReasons {
			return errPageFull
		}
		if !seen {
			i, places[why] = len(out.Reasons), len(out.Reasons)
			valid := string([]rune(why)) // a pattern matches an invalid byte as U+FFFD
			out.Reasons = append(out.Reasons, reason{Reason: d.Reason, Error: d.Error, First: died, Example: d.Address.String(), Filter: "^" + regexp.QuoteMeta(valid) + "$"})
		}
		r := &out.Reasons[i]
		if in.By == "pattern" {
			r.Filter = why
			if r.Error != d.Error {
				r.Error = strings.TrimPrefix(why, d.Reason+": ")
			}
		}
		out.Total, r.Count, r.First, r.Last = out.Total+1, r.Count+1, min(r.First, died), max(r.Last, died)
		return nil
	})
	if out.Truncated = errors.Is(err, errPageFull); out.Truncated {
		err = nil
	}
	slices.SortStableFunc(out.Reasons, func(a, b reason) int { return cmp.Compare(b.Count, a.Count) })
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
	Into       string `query:"into" json:"into" doc:"Publish to this topic instead of each letter's source."`
	OnlyFailed bool   `query:"only_failed" json:"only_failed" doc:"Return each message only to the queue that failed it. Needs the right to alter the topic."`
}

type movedLetters struct {
	Selected uint64  `json:"selected" doc:"Letters that match, up to limit. Those that a redrive refuses are included, and do not count toward limit."`
	Moved    uint64  `json:"moved" doc:"Letters that were redriven or dropped; 0 in a preview."`
	Refused  uint64  `json:"refused,omitzero" doc:"Only in the preview of a redrive: letters that would stay, such as those that a schema refuses. They do not count toward limit."`
	Newest   instant `json:"newest,omitzero" doc:"When the last selected letter died. Pass it as until to leave out letters that die after a preview."`
	Error    string  `json:"error,omitzero" doc:"Why the others were not moved, or would not be. They remain dead letters."`

	Cancelled uint64 `json:"cancelled,omitzero" doc:"Steps of cancelled flows, which a redrive skips. They remain dead letters, and do not count toward limit."`
}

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
	var refused, cancelled uint64
	var refusals []error
	out, err := a.moveLetters(&in.dropInput, func(topic string, filter func(*client.Record) bool, limit uint64) (uint64, error) {
		stats, err := a.Redrive(a.ctx, topic, client.RedriveOptions{Filter: filter, Limit: limit, Into: in.Into, OnlyFailed: in.OnlyFailed, DryRun: in.Preview})
		cancelled += stats.Cancelled
		if !in.Preview {
			return stats.Redriven, err
		}
		list, err := deadletter.Refusals(err)
		refused, refusals = refused+stats.Failed, append(refusals, list...)
		return stats.Redriven, err
	})
	out.Cancelled = cancelled
	if refused > 0 && err == nil {
		out.Refused, out.Error = refused, errors.Join(refusals...).Error()
	}
	return out, err
}

func drop(a admin, in *dropInput) (movedLetters, error) {
	return a.moveLetters(in, func(topic string, filter func(*client.Record) bool, limit uint64) (uint64, error) {
		if in.Preview {
			return 0, nil
		}
		if err := a.Ask(a.ctx, protocol.OpBind, "", &binding.Request{}, nil); err != nil { // the broker cannot tell a drop from other acks
			return 0, err
		}
		return a.DropDeadLetters(a.ctx, topic, filter, limit)
	})
}

// moveLetters counts the selected letters, and calls move for each topic that has some, also in a preview. move
// returns how many letters it moved or would move, and only those count toward the limit.
func (a admin) moveLetters(in *dropInput, move func(topic string, filter func(*client.Record) bool, limit uint64) (uint64, error)) (out movedLetters, err error) {
	if !in.All && !in.Preview && in.Reason+in.Contains+in.Pattern == "" && in.Since == nil && in.Until == nil && in.Queue == "" && len(in.Letters) == 0 {
		return out, badRequest(`give a filter, or "all":true for every dead letter`)
	}
	s, err := a.selectLetters(&in.letterFilter)
	if err != nil {
		return out, err
	}
	limit, waiting := cmp.Or(in.Limit, math.MaxUint64), map[string]uint64{}
	for _, topic := range s.topics { // each up to the limit, because the letters of those before it may be refused
		one := s
		one.topics = []string{topic}
		err := a.eachLetter(&one, func(d *deadletter.Letter) error {
			if out.Selected < limit {
				out.Selected, out.Newest = out.Selected+1, max(out.Newest, diedAt(d))
			}
			if waiting[topic]++; waiting[topic] == limit {
				return errPageFull
			}
			return nil
		})
		if err != nil && !errors.Is(err, errPageFull) {
			return out, err
		}
	}
	var reached uint64
	filter := func(r *client.Record) bool { // after refused letters, move reaches some that were not counted
		d := deadletter.Of(r)
		if !s.selects(&d) {
			return false
		}
		reached++
		out.Selected, out.Newest = max(out.Selected, reached), max(out.Newest, diedAt(&d))
		return true
	}
	for _, topic := range s.topics {
		if waiting[topic] == 0 || limit == 0 || err != nil && a.ctx.Err() != nil {
			continue
		}
		n, failed := move(topic, filter, min(waiting[topic], limit))
		limit, err = limit-n, errors.Join(err, failed)
		if !in.Preview {
			out.Moved += n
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
