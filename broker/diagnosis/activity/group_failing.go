package activity

import (
	"cmp"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// maxFailingListed bounds GroupActivity.Failing, which must fit in a control frame.
const maxFailingListed = 20

// FailingRecord is a record on which a group's handler fails, or with which a stuck call begins. Its partition waits for it.
type FailingRecord struct {
	Topic     string    `json:"topic"`
	Partition uint32    `json:"partition"`
	Offset    uint64    `json:"offset"`
	Attempts  uint32    `json:"attempts"`
	Since     time.Time `json:"since" doc:"The first failure, or the start of a call that has not returned."`
	Error     string    `json:"error,omitzero" doc:"Of the last attempt. Absent if the user may not read the topic."`

	Kind       string `json:"kind" doc:"What has failed: handler, damage, letter or resume; running for a call that has not returned."`
	SkipTo     uint64 `json:"skip_to" doc:"The offset after the record or the damage, or after removed records that precede the record."`
	OwnOffsets bool   `json:"own_offsets,omitzero" doc:"The application stores the offsets, so a seek has no effect."`

	Member string `json:"member,omitzero" doc:"The name of the partition's owner, by default its program, host and process ID."`
	Host   string `json:"host,omitzero" doc:"The address from which that member has connected."`
}

// Address returns where the record is.
func (r *FailingRecord) Address() protocol.Address {
	return protocol.Address{Topic: r.Topic, Partition: r.Partition, Offset: r.Offset}
}

// LongestFailingFirst orders failing records.
func LongestFailingFirst(a, b FailingRecord) int {
	return cmp.Or(a.Since.Compare(b.Since), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Partition, b.Partition))
}

// Describe says what holds up a group and what to do, as the rest of a sentence about the group or its handler.
// others is the number of further partitions that are held up.
func (r *FailingRecord) Describe(group string, others int) string {
	if r.Kind == protocol.FailingRunning {
		return r.describeCall(others)
	}
	if r.Kind == protocol.FailingResume { // no record is at fault, so none must be skipped
		text := fmt.Sprintf("gets no records of %s/%d because of ", r.Topic, r.Partition)
		text += fmt.Sprintf("%q", cmp.Or(r.Error, "ResumeFrom"))
		if others > 0 {
			text += ", and is held up in " + display.Count(others, "other partition")
		}
		return text
	}
	text := fmt.Sprintf("has failed %s on %s", display.Count(r.Attempts, "time"), r.Address())
	if r.Error != "" {
		text += fmt.Sprintf(" with %q", display.Clip(r.Error, protocol.MaxFailingError))
	}
	text += ", which holds up that partition"
	if others > 0 {
		text += ", and fails in " + display.Count(others, "other partition")
	}
	return text + "; " + r.remedy() + ", or " + r.skipAdvice(group)
}

// describeCall is Describe for a call that has not returned.
func (r *FailingRecord) describeCall(others int) string {
	text := fmt.Sprintf("is stuck in the member %q", r.Member)
	if r.Host != "" {
		text += " at " + r.Host
	}
	text += fmt.Sprintf(", whose call with %s has been running since %s", r.Address(), r.Since.Format(time.RFC3339))
	if others > 0 {
		text += ", and is held up in " + display.Count(others, "other partition")
	}
	return text
}

// remedy says how the partition can continue without losing the record.
func (r *FailingRecord) remedy() string {
	switch r.Kind {
	case protocol.FailingDamage:
		return "repair the partition's log"
	case protocol.FailingLetter:
		return "find out why its dead letter is not stored, fix the handler"
	}
	return "fix the handler, make it return client.Dead"
}

// skipAdvice says how to move the group past the record.
func (r *FailingRecord) skipAdvice(group string) string {
	if r.OwnOffsets {
		return fmt.Sprintf("skip the record by storing the offset %d where ResumeFrom reads it", r.SkipTo)
	}
	return fmt.Sprintf("skip the record with millrace groups seek %s %s/%d --to %d",
		display.ShellWord(group), r.Topic, r.Partition, r.SkipTo)
}

// NoteFailing adds the records that hold up the group's partitions. They become its diagnosis, unless an outage is.
func (g *GroupActivity) NoteFailing(group string, records []FailingRecord) {
	if len(records) == 0 {
		return
	}
	slices.SortFunc(records, LongestFailingFirst)
	g.Failing, g.FailingPartitions = records[:min(len(records), maxFailingListed)], len(records)
	if g.State == Unavailable {
		return
	}
	g.State, g.Diagnosis = Failing, "The handler "+records[0].Describe(group, len(records)-1)
	if records[0].Kind == protocol.FailingRunning {
		g.State = Stalled
	}
}
