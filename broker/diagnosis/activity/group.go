package activity

import (
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	// PromptCommit is the age up to which an uncommitted message is not late. Clients commit every few seconds.
	PromptCommit = 15 * time.Second
	// CommitGap is the longest pause between the commits of a group that works. Kafka Streams pauses for 30 s.
	CommitGap = 40 * time.Second
)

// GroupActivity is the reply to GROUP_ACTIVITY.
type GroupActivity struct {
	State      State   `json:"state" doc:"The kind of diagnosis: idle, healthy, measuring, draining, behind, falling_behind, failing, stalled, no_member, unavailable or unknown."`
	Diagnosis  string  `json:"diagnosis" doc:"One sentence for people."`
	Lag        uint64  `json:"lag" doc:"At most this many messages wait."`
	Published  float64 `json:"published_per_second" doc:"Like the next, the mean of the last 30 to 60 s."`
	Committed  float64 `json:"committed_per_second"`
	Partitions int     `json:"partitions"`
	Measured   int     `json:"partitions_measured" doc:"Those that the figures cover."`

	Failing           []FailingRecord `json:"failing,omitzero" doc:"At most 20 records that hold up their partitions, the oldest failure first."`
	FailingPartitions int             `json:"partitions_failing,omitzero" doc:"Those that a failing record holds up."`
}

// AppendTo appends the message to dst.
func (m *GroupActivity) AppendTo(dst []byte) []byte { return protocol.AppendStr(dst, encode(m)) }

// Decode reads the message from src.
func (m *GroupActivity) Decode(src []byte) error { return decode(src, m) }

// Flow is the messages per second of a consumer group.
type Flow struct{ Published, Committed float64 }

func (f Flow) plus(o Flow) Flow { return Flow{f.Published + o.Published, f.Committed + o.Committed} }

// GroupReading is a consumer group in some partitions.
type GroupReading struct {
	Partitions int
	Lag        uint64
	Removed    uint64 // messages after the committed offset that the log no longer has
	Losing     bool   // a partition has both removed and waiting messages
	Flow       Flow
	Active     bool // a member owns a partition, or a client commits without joining

	// of the partitions in which the group does not keep up
	Late     int
	LateFlow Flow
	Oldest   time.Duration // since the first uncommitted message was appended
	Slowest  string        // the partition of that message, as topic/number

	// of those without a commit for CommitGap
	Stuck    int
	StuckFor time.Duration
	StuckIn  string

	Transaction *OpenTransaction `json:",omitempty"` // the oldest that keeps messages from the group
}

// Add adds the reading of other partitions.
func (r *GroupReading) Add(o *GroupReading) {
	r.Partitions, r.Late, r.Stuck = r.Partitions+o.Partitions, r.Late+o.Late, r.Stuck+o.Stuck
	r.Lag, r.Removed, r.Active = r.Lag+o.Lag, r.Removed+o.Removed, r.Active || o.Active
	r.Losing = r.Losing || o.Losing
	r.Transaction = older(r.Transaction, o.Transaction)
	r.Flow, r.LateFlow = r.Flow.plus(o.Flow), r.LateFlow.plus(o.LateFlow)
	if o.Oldest > r.Oldest {
		r.Oldest, r.Slowest = o.Oldest, o.Slowest
	}
	if o.StuckFor > r.StuckFor {
		r.StuckFor, r.StuckIn = o.StuckFor, o.StuckIn
	}
}

// ExplainGroup computes the figures and the diagnosis of a consumer group.
func ExplainGroup(r *GroupReading, c Coverage) GroupActivity {
	g := GroupActivity{Lag: r.Lag, Published: Round(r.Flow.Published), Committed: Round(r.Flow.Committed), Partitions: c.Partitions, Measured: r.Partitions}
	if n := c.Unavailable; n > 0 {
		counted := "the others"
		if r.Partitions+n < c.Partitions { // further partitions were not measured
			counted = "the measured ones"
		}
		g.State = Unavailable
		g.Diagnosis = fmt.Sprintf("%d of %s %s unavailable, and the lag of %s is %s.",
			n, display.Count(c.Partitions, "partition"), display.Plural(n, "is", "are"), counted, r.lagText())
		return g
	}
	state, sentence := r.cause()
	if r.Removed > 0 {
		sentence += "; retention or a trim removed at most " + count(r.Removed, "uncommitted message")
	}
	if r.Transaction != nil {
		sentence += "; " + r.Transaction.String()
	}
	g.State, g.Diagnosis = c.qualify(r.Partitions, state, sentence)
	return g
}

// lagText is the lag in words. It counts offsets, some of which may have no message for the group.
func (r *GroupReading) lagText() string { return display.AtMost(r.Lag, count(r.Lag, "message")) }

// cause returns the state of a consumer group and the sentence that explains it. The first case that applies wins. A
// group that is late is judged by comparing how fast messages arrive and are committed in its late partitions.
func (r *GroupReading) cause() (State, string) {
	in, out := r.LateFlow.Published, r.LateFlow.Committed
	lag := display.AtMost(r.Lag, waiting(r.Lag, "message"))
	switch {
	case r.Lag == 0 && r.Flow == Flow{}:
		return Idle, "No message waits for the group"
	case r.Lag > 0 && !r.Active:
		return NoMember, "The group has no member, and " + lag
	// Messages were removed before the group read them. That has shortened the lag, so neither its age nor the rates tell
	// the truth.
	case r.Losing && r.Stuck == 0:
		return FallingBehind, "The group loses messages, and " + lag
	case r.Late == 0:
		return Healthy, "The group keeps up"
	case r.Stuck > 0:
		return Stalled, fmt.Sprintf("Nothing was committed%s for at least %s, and %s", r.where(r.Stuck, r.StuckIn), span(r.StuckFor.Seconds()), lag)
	case out == 0:
		return Measuring, "The lag is " + r.lagText() + ", and it is too early to tell how fast the group reads"
	case out > margin*in:
		return Draining, fmt.Sprintf("The group is catching up, and its lag of %s will be gone in about %s",
			r.lagText(), span(float64(r.Lag)/(out-in)))
	case in > margin*out:
		return FallingBehind, fmt.Sprintf("Messages arrive %s times as fast as they are committed%s, and %s", factor(in/out), r.where(r.Late, r.Slowest), lag)
	}
	return Behind, fmt.Sprintf("Messages are committed only as fast as they arrive%s, so they wait for %s", r.where(r.Late, r.Slowest), span(r.Oldest.Seconds()))
}

// where returns the words that say in which partitions a problem is, such as " in orders/2 and 3 other partitions". n
// is their number, and worst the one to name. It returns "" if the problem is in all of the group's partitions.
func (r *GroupReading) where(n int, worst string) string {
	switch n {
	case r.Partitions:
		return ""
	case 1:
		return " in " + worst
	}
	return " in " + worst + " and " + display.Count(n-1, "other partition")
}
