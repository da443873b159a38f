package workload

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Feature is something that an application does in a topic or a queue.
type Feature string

// The features.
const (
	PlainJob      Feature = "job"
	KeyedJob      Feature = "key"
	JobWithID     Feature = "id"
	DelayedJob    Feature = "delay"
	Priority      Feature = "priority"
	Retry         Feature = "retry"
	DeadLetter    Feature = "dead"
	Chain         Feature = "chain"
	Batch         Feature = "batch"
	LargeResult   Feature = "result"
	CommittedTxn  Feature = "commit"
	AbortedTxn    Feature = "abort"
	Schedule      Feature = "schedule"
	StreamReader  Feature = "reader"
	FilteredEvent Feature = "filtered"
)

// Features returns all features.
func Features() []Feature {
	return []Feature{PlainJob, KeyedJob, JobWithID, DelayedJob, Priority, Retry, DeadLetter, Chain, Batch, LargeResult,
		CommittedTxn, AbortedTxn, Schedule, StreamReader, FilteredEvent}
}

// Circumstance is a setting that differs from its default, a tiny limit, or an operator's action.
type Circumstance struct {
	Name   string
	Choice string // turns it on for the workload flows
}

// Circumstances returns what each feature must meet. The settings are the protocol's, so a new one cannot be left out.
func Circumstances() (all []Circumstance) {
	for _, spec := range protocol.Settings {
		if spec.ID == protocol.SettingTopicRevision { // in the catalog, its name means that of a queue
			continue
		}
		all = append(all, Circumstance{spec.Name, flowsTopic + "." + spec.Name})
	}
	for _, spec := range protocol.QueueSettings {
		all = append(all, Circumstance{spec.Name, flowQueueChoices + "." + spec.Name})
	}
	all = append(all, Circumstance{matchSetting, flowQueueChoices + "." + matchSetting})
	for _, limit := range append(slices.Sorted(maps.Keys(limitCatalog())), StateBytes) {
		all = append(all, Circumstance{string(limit), string(limit)})
	}
	actions := []Action{Cancels, Redrives}
	for _, entry := range actionCatalog() {
		actions = append(actions, entry.action)
	}
	for _, action := range actions {
		all = append(all, Circumstance{string(action), flowsTopic + "." + string(action)})
	}
	return all
}

// PairPrefix begins the paths that Pair returns.
const PairPrefix = "pair "

// Pair returns the path that a run reaches when a feature meets a circumstance.
func Pair(f Feature, circumstance string) string {
	return fmt.Sprint(PairPrefix, f, " with ", circumstance)
}

// Used counts that a feature was used under the target's present settings and limits.
func (t *Target) Used(f Feature) {
	t.mu.Lock()
	defer t.mu.Unlock()
	last, usedBefore := t.lastUse[f]
	if usedBefore && t.env.Now()-last < recentUse/4 { // the report counts seeds, so most uses can be skipped
		return
	}
	t.lastUse[f] = t.env.Now()
	for name, value := range t.current {
		if value != t.defaultOf(name) {
			t.env.Reach(Pair(f, name))
		}
	}
	if len(t.filter) > 0 {
		t.env.Reach(Pair(f, matchSetting))
	}
	for limit := range limitCatalog() {
		if t.env.Limit(limit) != 0 {
			t.env.Reach(Pair(f, string(limit)))
		}
	}
	if t.env.StateBytes != 0 {
		t.env.Reach(Pair(f, string(StateBytes)))
	}
}

// recentUse is how long after its use a feature still meets an action.
const recentUse = 3 * time.Second

// Acted counts that an action has succeeded.
func (t *Target) Acted(a Action) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for f, last := range t.lastUse {
		if t.env.Now()-last < recentUse {
			t.env.Reach(Pair(f, string(a)))
		}
	}
}
