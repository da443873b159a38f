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

// SettingOf returns the setting of an error, which any user may see.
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

// refusedWithin also shows that a worker was present, even if its request never reached the partition.
func (e *evidence) refusedWithin(d time.Duration) bool { return e.Refusal != nil && e.Refusal.Ago <= d }

// stalledByRefusals reports whether no job has finished since the last refusal, and that is more than a short wait.
func (e *evidence) stalledByRefusals() bool {
	r := e.Refusal
	if r == nil || e.workers == 0 || e.backlog() == 0 {
		return false
	}
	repeated := r.FirstAgo-r.Ago >= Interval/2 // one refusal can be noted twice
	overdue := e.Handled > 0 && e.finishOverdue()
	if e.Leased > 0 && !repeated && !overdue { // the jobs may just be slow
		return false
	}
	lasting := min(e.LastFinish.Time, r.FirstAgo) >= Interval
	jobMayRemain := r.Ago <= Window || e.Retrying > 0 || e.Oldest >= r.Ago
	return r.Ago <= e.LastFinish.Time && lasting && jobMayRemain
}

// namesRefusal reports whether the diagnosis has the last refusal. One that a failover can cause matters only if the
// queue has not moved since.
func (e *evidence) namesRefusal() bool {
	if e.stalledByRefusals() {
		return true
	}
	return e.refusedWithin(Window) && e.Refusal.Code != protocol.NoQuorum && e.Refusal.Code != protocol.Timeout
}

// lastRefusal returns nil unless the diagnosis names one.
func (e *evidence) lastRefusal(state State) *LastRefusal {
	if !e.namesRefusal() {
		return nil
	}
	r := e.Refusal
	stalls := state == Stalled && e.stalledByRefusals()
	return &LastRefusal{Of: r.Of, Code: r.Code.Name(), Setting: r.Setting, Age: Round(r.Ago.Seconds()), Stalls: stalls}
}
