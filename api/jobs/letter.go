package jobs

import (
	"bytes"
	"context"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/match"
)

// Letter is a dead letter with its headers decoded.
type Letter struct {
	Address                     protocol.Address // in the dead-letter topic
	Origin                      protocol.Address // in the source topic; no topic if it is unknown
	Subscription                string
	Group                       string // the consumer group that gave it up, in place of Subscription
	Attempts                    uint64
	FirstDelivery, LastDelivery string // RFC 3339
	Holder                      string // of the last delivery
	Reason                      string // max-attempts, rejected, expired or poison
	Error                       string // the consumer's last reason
	Died                        string // RFC 3339
	Redriven                    uint64 // earlier redrives of the message
	Lacks                       string // headers or message, if the letter is incomplete
	Lane                        client.Lane
	Record                      protocol.Record // the message, without the headers that the broker and redrives added
}

// LetterOf reads the headers of a dead letter.
func LetterOf(r *client.Record) Letter {
	facts, own := jobwire.SplitDeadLetterHeaders(r.Headers)
	var texts strings.Builder // one allocation for all fields
	texts.Grow(len(facts))
	text := func(name string) string {
		v, _ := facts.Get(name)
		start := texts.Len()
		texts.Write(v)
		return texts.String()[start:]
	}
	number := func(name string) uint64 {
		n, err := strconv.ParseUint(text(name), 10, 64)
		if err != nil {
			return 0
		}
		return n
	}
	d := Letter{Address: protocol.Address{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset}, Subscription: text(jobwire.HeaderSubscription),
		Attempts: number(jobwire.HeaderAttempts), FirstDelivery: text(jobwire.HeaderFirstDelivery), LastDelivery: text(jobwire.HeaderLastDelivery), Holder: text(jobwire.HeaderLastHolder),
		Reason: text(jobwire.HeaderDeadReason), Error: text(jobwire.HeaderDeadError), Died: text(jobwire.HeaderDeadAt), Lacks: text(jobwire.HeaderIncomplete), Lane: r.Lane, Record: r.Record}
	d.Group = text(jobwire.HeaderOriginGroup)
	d.Record.Headers, d.Redriven = jobwire.CutRedriven(own)
	if topic := text(jobwire.HeaderOriginTopic); topic != "" {
		d.Origin = protocol.Address{Topic: topic, Partition: uint32(number(jobwire.HeaderOriginPartition)), Offset: number(jobwire.HeaderOriginOffset)}
	}
	if d.Died == "" {
		d.Died = recordjson.RFC3339(r.Timestamp)
	}
	return d
}

// Why is reason and detail in one text.
func (d *Letter) Why() string { return d.reasonWith(d.Error) }

// Summary is Why with only the meaningful line of the error.
func (d *Letter) Summary() string { return d.reasonWith(display.ErrorLine(d.Error)) }

func (d *Letter) reasonWith(detail string) string {
	if detail == "" {
		return d.Reason
	}
	return d.Reason + ": " + detail
}

// FailedIn names the queue or group that gave the letter up, for people.
func (d *Letter) FailedIn() string {
	if d.Group != "" {
		return "group " + d.Group
	}
	return d.Subscription
}

// FlowCancelled reports whether the letter is known to be a step of a cancelled flow, which a redrive skips.
// It does not wait for a partition that view knows to be unavailable.
func (d *Letter) FlowCancelled(ctx context.Context, view *manage.Availability, flows *jobtrack.CancellationChecker) bool {
	if d.Group != "" || slices.Contains(view.Unavailable(d.Origin.Topic), d.Origin.Partition) {
		return false
	}
	return flows.Step(ctx, d.Origin, d.Subscription, d.DiedAt(), d.Record.Headers)
}

// DiedAt is when it died; the zero time where that is not known.
func (d *Letter) DiedAt() time.Time {
	t, err := time.Parse(time.RFC3339Nano, d.Died)
	if err != nil {
		return time.Time{}
	}
	return t
}

// LetterFacts is a dead letter as JSON shows it.
type LetterFacts struct {
	DeadLetter    string `json:"dead_letter"` // address
	Origin        string `json:"origin"`      // address in its source
	Subscription  string `json:"subscription"`
	Attempts      uint64 `json:"attempts"`
	FirstDelivery string `json:"first_delivery"`
	LastDelivery  string `json:"last_delivery"`
	LastHolder    string `json:"last_holder"`
	Reason        string `json:"reason"`
	Error         string `json:"error"`
	Died          string `json:"died"`
	Redriven      uint64 `json:"redriven"`
	Incomplete    string `json:"incomplete,omitempty"` // what the letter lacks
	Group         string `json:"group,omitempty"`      // a consumer group, in place of the subscription
}

// Facts returns everything but the message.
func (d *Letter) Facts() LetterFacts {
	origin := ""
	if d.Origin.Topic != "" {
		origin = d.Origin.String()
	}
	return LetterFacts{d.Address.String(), origin, d.Subscription, d.Attempts, d.FirstDelivery, d.LastDelivery,
		d.Holder, d.Reason, d.Error, d.Died, d.Redriven, d.Lacks, d.Group}
}

// LetterFilter selects dead letters. The zero value selects all.
type LetterFilter struct {
	Reason *regexp.Regexp // matches Why
	Since  time.Time      // died then or later
	Until  *time.Time     // died then or earlier; a pointer, because the zero time must select nothing
	Origin string         // the source topic
	Queue  string         // that gave it up
	Group  string         // likewise

	Addresses map[protocol.Address]bool // of the letter or of its original message

	Pattern  string // equals the letter's Pattern
	Contains string // occurs in its error, key, value or a header's value, in any case

	Headers *match.Pattern // nil = any

	Also func(*Letter) bool // a further condition, which is tested last; nil = none

	Only LetterLocations // Each reads no other letters, and Move moves no others; nil = all. Match ignores it
}

// Match reports whether the filter selects a letter.
func (f *LetterFilter) Match(d *Letter) bool {
	switch {
	case f.Reason != nil && !f.Reason.MatchString(d.Why()):
		return false
	case !f.Since.IsZero() && d.DiedAt().Before(f.Since):
		return false
	case f.Until != nil && d.DiedAt().After(*f.Until):
		return false
	case f.Queue != "" && f.Queue != d.Subscription:
		return false
	case f.Group != "" && f.Group != d.Group:
		return false
	case len(f.Addresses) > 0 && !f.Addresses[d.Address] && !f.Addresses[d.Origin]:
		return false
	case f.Origin != "" && f.Origin != d.Origin.Topic:
		return false
	case !f.Headers.Selects(d.Record.Headers):
		return false
	case f.Contains != "" && !d.contains(f.Contains):
		return false
	case f.Pattern != "" && f.Pattern != d.Pattern():
		return false
	}
	return f.Also == nil || f.Also(d)
}

// contains reports whether text occurs in the letter's reason, error, key, value or a header's value, in any case.
func (d *Letter) contains(text string) bool {
	wanted := bytes.ToLower([]byte(text))
	in := func(b []byte) bool { return bytes.Contains(bytes.ToLower(b), wanted) }
	for _, value, rest, ok := d.Record.Headers.Next(); ok; _, value, rest, ok = rest.Next() {
		if in(value) {
			return true
		}
	}
	return in([]byte(d.Why())) || in(d.Record.Key) || in(d.Record.Value)
}
