package workload

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// History records a run: what happened, for people; which rare paths it reached; and which rules it broke. It is safe
// for concurrent use.
type History struct {
	start time.Time

	mu         sync.Mutex
	lines      []string
	reached    map[string]int
	violations model.Verdict
	conditions model.Conditions
}

// NewHistory starts a history now.
func NewHistory() *History {
	return &History{start: time.Now(), reached: map[string]int{}, conditions: model.Conditions{FirstFault: model.Never}}
}

// Now returns the time since the start of the run, which is what the model uses.
func (h *History) Now() time.Duration { return time.Since(h.start) }

// Since converts a time that a broker reports to the model's.
func (h *History) Since(t time.Time) time.Duration { return t.Sub(h.start) }

// Time converts a time of the model.
func (h *History) Time(d time.Duration) time.Time { return h.start.Add(d) }

// Note adds a line.
func (h *History) Note(actor, format string, args ...any) {
	line := fmt.Sprintf("%10.4f %-14s %s", h.Now().Seconds(), actor, fmt.Sprintf(format, args...))
	h.mu.Lock()
	defer h.mu.Unlock()
	h.lines = append(h.lines, line)
}

// Reach counts that the run took a path.
func (h *History) Reach(path string) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.reached[path]++
}

// Report adds the violations that a check of the model has found.
func (h *History) Report(verdict model.Verdict) {
	for _, v := range verdict {
		if v.IsKnown() {
			h.Note("model", "known fault: %v", v)
			h.Reach("exception " + string(v.Rule))
			continue
		}
		h.Note("model", "VIOLATION %v", v)
		h.mu.Lock()
		h.violations = append(h.violations, v)
		h.mu.Unlock()
	}
}

// Require reports a violation unless the rule holds, and returns whether it does.
func (h *History) Require(holds bool, rule model.Rule, format string, args ...any) bool {
	var v model.Verdict
	v.Require(holds, rule, format, args...)
	h.Report(v)
	return holds
}

// Disturb records that a node, a link or a client fails now. It ends the time in which the strictest rules apply.
func (h *History) Disturb() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conditions.FirstFault = min(h.conditions.FirstFault, h.Now())
}

// BeginOutage is Disturb for a fault of a node or a link, which lasts until EndOutages.
func (h *History) BeginOutage(fault string) {
	h.Disturb()
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conditions.Faults = append(h.conditions.Faults, fault)
	h.conditions.Outages = append(h.conditions.Outages, model.Period{From: h.Now(), Until: model.Never})
}

// NoteRestart records that a node starts while none is running.
func (h *History) NoteRestart() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conditions.Restarts = append(h.conditions.Restarts, h.Now())
}

// EndOutages records that all nodes and links work again.
func (h *History) EndOutages() {
	h.mu.Lock()
	defer h.mu.Unlock()
	outages := slices.Clone(h.conditions.Outages) // callers of Conditions may be reading them
	for i := range outages {
		outages[i].Until = min(outages[i].Until, h.Now())
	}
	h.conditions.Outages = outages
}

// TimeResolution is the slack that covers the rounding of times to milliseconds.
const TimeResolution = 2 * time.Millisecond

// AddSlack records that the times that brokers report can be wrong by d more.
func (h *History) AddSlack(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conditions.Slack += d
}

// allowStalls is AddSlack for a machine that can stand still for d.
func (h *History) allowStalls(d time.Duration) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.conditions.Slack += d
	h.conditions.Stalls += d
}

// Conditions returns the faults so far, for the model.
func (h *History) Conditions() model.Conditions {
	h.mu.Lock()
	defer h.mu.Unlock()
	return h.conditions
}

// Failed reports whether a rule was broken.
func (h *History) Failed() bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return len(h.violations) > 0
}

// Summary returns what was recorded.
func (h *History) Summary() (lines []string, reached map[string]int, violations model.Verdict) {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.Clone(h.lines), maps.Clone(h.reached), slices.Clone(h.violations)
}
