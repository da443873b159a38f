// Package health decides what is wrong with a broker and puts it into words. Every status surface (the
// HEALTH and STATS opcodes, /healthz, /varz, /metrics and the commands that show them) reads one Report.
package health

import (
	"cmp"
	"fmt"
	"iter"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

const (
	// MaxBeat is how long the server's clock may stand still before the process counts as stuck.
	MaxBeat = 10 * time.Second
	// MaxNamed is how many findings of one kind are named; the rest are counted.
	MaxNamed = 10

	maxReason = 500 // bytes of an error that a problem quotes

	// RepairAdvice ends every message about a state that the repair command clears.
	RepairAdvice = "stop the broker and run millrace repair on its data directory"
	// RebuildAdvice takes its place on a member of a cluster, whose directory that command refuses.
	RebuildAdvice = "it is rebuilt from the other replicas if they are undamaged; see millrace cluster status"
	// DiskAdvice is for bytes that the disk does not return, and that no other replica replaces.
	DiskAdvice = "check the disk and the file's permissions; if the error stays, restore the topic from a backup"
)

// StatUnfitToServe is 1 in the STATS of a member that is cut off, or whose disk hangs.
const StatUnfitToServe = "cluster_unfit_to_serve"

// InMemoryNotice describes a broker in memory. It is not a problem.
const InMemoryNotice = "the data is in memory: nothing survives a restart"

// Kind is what is wrong with a topic or a partition, the most serious first.
type Kind uint8

// The kinds of findings.
const (
	Unserved     Kind = iota // a directory of the topic is not served
	Unavailable              // the partition serves neither reads nor writes
	Failed                   // a write or fsync failed: the partition serves reads
	ReadOnly                 // part of the log is missing: the partition serves reads
	Damaged                  // some stored bytes cannot be read
	Undelivered              // a target does not accept the messages of the partition's transactions
	Unmaintained             // background work on the partition keeps failing
	kinds
)

// wording is how each kind is shown. The states of partitions are those of TOPIC_DESCRIBE.
var wording = [kinds]struct{ check, state, one, another, more, advice string }{
	Unserved:     {"topic", "unserved", "is not served", "topic is not served", "topics are not served", RepairAdvice},
	Unavailable:  {"storage", "failed", "takes no messages and cannot be read", "partition cannot be read", "partitions cannot be read", RepairAdvice},
	Failed:       {"storage", "failed", "takes no messages", "partition takes no messages", "partitions take no messages", "check the disk, then restart the broker"},
	ReadOnly:     {"storage", "read-only", "takes no messages", "partition is read-only", "partitions are read-only", RepairAdvice},
	Damaged:      {"damage", "damaged", "is damaged", "partition is damaged", "partitions are damaged", "stop the broker; millrace verify shows the damage, millrace repair accepts the loss"},
	Undelivered:  {"transaction", "stuck", "has stuck transactions", "partition has stuck transactions", "partitions have stuck transactions", "they complete when the target accepts messages again, or is deleted"},
	Unmaintained: {"maintenance", "unmaintained", "is not maintained", "task of maintenance keeps failing", "tasks of maintenance keep failing", ""},
}

// State names the kind in one word.
func (k Kind) State() string { return wording[k].state }

// Finding is one thing that is wrong with a topic or a partition.
type Finding struct {
	Kind      Kind
	Topic     string
	Partition uint32 // unused for Unserved
	Reason    error
	Advice    string // replaces the usual advice of the kind
}

// String says what is wrong and what to do about it. A reason that already names the repair command gets no further
// advice.
func (f Finding) String() string {
	place := fmt.Sprintf("%s/%d", f.Topic, f.Partition)
	if f.Kind == Unserved {
		place = "topic " + f.Topic
	}
	w, reason := wording[f.Kind], clip(f.Reason.Error())
	if strings.Contains(reason, "millrace repair") {
		return fmt.Sprintf("%s %s: %s", place, w.one, reason)
	}
	return fmt.Sprintf("%s %s: %s; %s", place, w.one, reason, cmp.Or(f.Advice, w.advice))
}

// clip shortens a text to maxReason bytes, without splitting a character.
func clip(text string) string {
	if len(text) <= maxReason {
		return text
	}
	return display.Clip(text, maxReason) + "…"
}

// Report is the state of a broker at one moment. The zero value is a healthy broker.
type Report struct {
	Findings   []Finding // by topic, then by partition
	DiskFull   bool
	InMemory   bool // the disk is storage.in_memory
	DiskError  bool // an append failed recently for another reason than lack of space
	FreeBytes  uint64
	Flush      time.Duration // how long the oldest running flush has taken
	ClockAhead bool
	Beat       time.Duration // since the server's clock last advanced
	Cluster    []string      // what is wrong with the cluster, on a member

	Disk         diskwatch.Status // the failed and blocked calls
	MemoryFull   bool             // the memory budget has recently refused a request
	Memory       []string         // the problems of clients and buffers
	Log          LogStatus
	Certificates []string // of the process, that are invalid or cannot be reloaded
	maintenance  []string // tasks of the node as a whole that keep failing
}

// Stuck describes a process whose clock stands still.
func Stuck(beat time.Duration) string {
	return fmt.Sprintf("the process is stuck: its clock last advanced %s ago", beat.Round(time.Second))
}

// Count is the number of findings of the given kinds.
func (r *Report) Count(of ...Kind) (n uint64) {
	for i := range r.Findings {
		if slices.Contains(of, r.Findings[i].Kind) {
			n++
		}
	}
	return n
}

// Total is the number of things that are wrong; it is 0 exactly when Problems is empty.
func (r *Report) Total() uint64 { return uint64(len(r.general()) + len(r.Findings)) }

// general lists the problems of the broker as a whole, as opposed to those of single topics. A failed or blocked disk
// call is left out if a refused append or a blocked flush already reports it.
func (r *Report) general() (list []adminwire.HealthProblem) {
	add := func(check, text string) { list = append(list, adminwire.HealthProblem{Check: check, Text: text}) }
	if r.Beat > MaxBeat {
		add("process", Stuck(r.Beat))
	}
	if r.DiskFull && r.InMemory {
		add("disk", fmt.Sprintf("storage.in_memory is full: %d bytes are free and messages are refused; trim or remove a topic, lower retention, or restart with a larger size, which loses all data", r.FreeBytes))
	} else if r.DiskFull {
		add("disk", fmt.Sprintf("the disk is full: %d bytes are free and messages are refused; free space, raise the quota or lower retention", r.FreeBytes))
	}
	if r.DiskError {
		add("disk", "the disk refused an append a moment ago; the broker's log has the error")
	} else if f := r.Disk.Recent; f != nil {
		// The text leaves out the file, because its path contains a topic's name.
		add("disk", fmt.Sprintf("a disk call failed a moment ago (%s: %v); the broker's log names the file", f.Op, f.Errno))
	}
	flushBlocked := r.Flush > diskwatch.BlockedAfter
	if flushBlocked {
		add("flush", fmt.Sprintf("a disk flush has been running for %s: durable acknowledgements are waiting for it", r.Flush.Round(time.Millisecond)))
	}
	if c := r.Disk.Oldest; c.Age > diskwatch.BlockedAfter && (c.Op != diskwatch.Flush || !flushBlocked) {
		add("disk", fmt.Sprintf("a disk call is blocked (%s, for %s); the broker's log names the file", c.Op, c.Age.Round(time.Second)))
	}
	if r.MemoryFull {
		add("memory", "the memory budget (limits.state_bytes) refused a request that adds state a moment ago; reduce the largest users, which the notices name, or give the broker more memory")
	}
	for _, text := range r.Memory {
		add("memory", text)
	}
	if r.ClockAhead {
		add("clock", "the clock is more than an hour ahead of the time that passed since the start: retention by age and time to live are paused until the clock is set back or the broker is restarted")
	}
	for _, text := range r.Log.problems() {
		add("log", text)
	}
	for _, text := range r.Certificates {
		add("certificate", text)
	}
	for _, text := range r.maintenance {
		add("maintenance", text)
	}
	for _, text := range r.Cluster {
		add("cluster", text)
	}
	return list
}

// Only returns a report with just the findings in the topics that named accepts, for a reader who may see only those
// topics. It says nothing about the broker as a whole.
func (r *Report) Only(named func(topic string) bool) Report {
	return Report{Findings: slices.DeleteFunc(slices.Clone(r.Findings), func(f Finding) bool { return !named(f.Topic) })}
}

// Problems puts the report into words. Findings in topics that named rejects are only counted; nil names all.
//
// Bounds: MaxNamed + 1 lines for each kind, and ten about the broker and its cluster.
func (r *Report) Problems(named func(topic string) bool) []adminwire.HealthProblem {
	list := r.general()
	var shown, rest [kinds]int
	for _, f := range r.Findings {
		if shown[f.Kind] == MaxNamed || named != nil && !named(f.Topic) {
			rest[f.Kind]++
			continue
		}
		shown[f.Kind]++
		list = append(list, adminwire.HealthProblem{Check: wording[f.Kind].check, Topic: f.Topic, Text: f.String()})
	}
	for kind, n := range rest {
		if n > 0 {
			w := wording[kind]
			list = append(list, adminwire.HealthProblem{Check: w.check, Text: fmt.Sprintf("%d more %s", n, display.Plural(n, w.another, w.more))})
		}
	}
	return list
}

// Topics yields each topic that has findings, in order, with the most serious kind among them.
func (r *Report) Topics() iter.Seq2[string, Kind] {
	return func(yield func(string, Kind) bool) {
		for rest := r.Findings; len(rest) > 0; {
			topic, worst := rest[0].Topic, rest[0].Kind
			for ; len(rest) > 0 && rest[0].Topic == topic; rest = rest[1:] {
				worst = min(worst, rest[0].Kind)
			}
			if !yield(topic, worst) {
				return
			}
		}
	}
}
