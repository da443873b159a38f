package activity

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Operation is a step towards the end of a job that the broker can refuse.
type Operation string

// The operations, as a sentence names them.
const (
	OfDelivery   Operation = "delivery"
	OfSettlement Operation = "settlement"
	OfDeadLetter Operation = "dead letter"
)

// Refusal is the last operation of a queue that was refused.
type Refusal struct {
	Of       Operation
	Code     protocol.Code
	Setting  string
	Detail   string   // as QuoteRefusal returns it
	Topics   []string // that Detail may describe
	Ago      time.Duration
	FirstAgo time.Duration // since the first refusal that is remembered
}

// LastRefusal is a Refusal as the interfaces show it.
type LastRefusal struct {
	Of      Operation `json:"of" doc:"settlement or delivery."`
	Code    string    `json:"code" doc:"The error code, such as THROTTLED."`
	Setting string    `json:"setting,omitzero" doc:"The setting or limit that was reached, such as max_backlog."`
	Age     float64   `json:"age_seconds"`
	Stalls  bool      `json:"stalls" doc:"It is the reason for the state stalled."`
}

// SettingOf returns the name of the setting or limit that caused a refusal, in a form that any user may see. A schema
// violation gets none, because its field describes the rejected value and the schema.
func SettingOf(why *protocol.Error) string {
	if why.Code == protocol.SchemaViolation { // the field describes the value and the schema
		return ""
	}
	return why.Setting
}

// Cause returns the code with the setting.
func (r *LastRefusal) Cause() string { return causeOf(r.Code, r.Setting) }

func causeOf(code, setting string) string {
	if setting == "" {
		return code
	}
	return code + " (" + setting + ")"
}

// HideDetail removes the error's text unless readable accepts every topic that it may describe. r may be nil.
func (r *Refusal) HideDetail(readable func(topic string) bool) {
	if r != nil && slices.ContainsFunc(r.Topics, func(topic string) bool { return !readable(topic) }) {
		r.Detail = ""
	}
}

// String is a clause for a diagnosis.
func (r *Refusal) String() string {
	clause := fmt.Sprintf("a %s was last refused %s ago with %s", r.Of, span(r.Ago.Seconds()), causeOf(r.Code.Name(), r.Setting))
	if r.Detail != "" {
		clause += ": " + r.Detail
	}
	return clause
}

// refusedWithin reports whether a request of the queue's workers was refused within the last d. That also shows that a
// worker was present, even if its request never reached the partition.
func (e *evidence) refusedWithin(d time.Duration) bool { return e.Refusal != nil && e.Refusal.Ago <= d }

// stalledByRefusals reports whether refused requests of its workers are why the queue makes no progress. No job must
// have finished since the last refusal, this must have lasted for an Interval, and the refused job must possibly still
// be there. While jobs are leased, a single refusal is not enough unless they are overdue, since they may just be slow.
func (e *evidence) stalledByRefusals() bool {
	r := e.Refusal
	if r == nil || e.workers == 0 || e.backlog() == 0 {
		return false
	}
	// One refusal can be noted twice, so it counts as repeated only if the notes are some time apart.
	repeated := r.FirstAgo-r.Ago >= Interval/2
	overdue := e.Handled > 0 && e.finishOverdue()
	if e.Leased > 0 && !repeated && !overdue {
		return false
	}
	lasting := min(e.LastFinish.Time, r.FirstAgo) >= Interval
	jobMayRemain := r.Ago <= Window || e.Retrying > 0 || e.Oldest >= r.Ago
	return r.Ago <= e.LastFinish.Time && lasting && jobMayRemain
}

// namesRefusal reports whether the diagnosis should mention the last refusal of a worker's request. It does if refusals
// have stalled the queue, or if there was one in the last minute. NO_QUORUM and TIMEOUT count only for a stall, because
// any failover can cause them.
func (e *evidence) namesRefusal() bool {
	if e.stalledByRefusals() {
		return true
	}
	return e.refusedWithin(Window) && e.Refusal.Code != protocol.NoQuorum && e.Refusal.Code != protocol.Timeout
}

// lastRefusal returns the last refusal of a worker's request as the interfaces show it, and marks whether it is the
// reason for the state Stalled. It returns nil if the diagnosis does not mention it.
func (e *evidence) lastRefusal(state State) *LastRefusal {
	if !e.namesRefusal() {
		return nil
	}
	r := e.Refusal
	stalls := state == Stalled && e.stalledByRefusals()
	return &LastRefusal{Of: r.Of, Code: r.Code.Name(), Setting: r.Setting, Age: Round(r.Ago.Seconds()), Stalls: stalls}
}
