package schema

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// This file applies require_match. A message that no queue wants is treated as a violation, so that only it is refused, and
// only if it is not a repeat.

// RequiresMatch reports whether the topic has require_match.
func (c *Checker) RequiresMatch() bool {
	return c.Scope.Topic.Settings().Value(protocol.SettingRequireMatch) != 0
}

// CheckPublished is Check that also applies require_match.
func (c *Checker) CheckPublished(frames []byte) *Violations { return c.checkWanted(frames, false) }

// checkWanted validates frames against the schema, and also finds the messages that no queue would take if the topic
// has require_match. It returns both kinds of violation in the order of the records, or nil. ofFlow says that the
// frames are the steps with which a job ends.
func (c *Checker) checkWanted(frames []byte, ofFlow bool) *Violations {
	v, unwanted := c.Check(frames), c.findUnwanted(frames, ofFlow)
	if len(unwanted) == 0 {
		return v
	}
	if v == nil {
		v = &Violations{frames: frames}
	}
	v.ranges = append(v.ranges, unwanted...)
	slices.SortStableFunc(v.ranges, func(a, b recordRange) int { return cmp.Compare(a.from, b.from) })
	return v
}

// findUnwanted returns the records of verified frames that require_match refuses. As with a filter, those that cannot be
// read, steps, and those that are addressed to a queue pass.
func (c *Checker) findUnwanted(frames []byte, ofFlow bool) (unwanted []recordRange) {
	if !c.RequiresMatch() {
		return nil
	}
	first, _ := txn.CutFrame(frames)
	prelude := first.Prelude()
	// If the first frame is addressed or redriven, all frames of the run are.
	if _, addressed := flow.Addressee(&prelude); addressed || prelude.RedriveMark() != protocol.NotRedriven {
		return nil
	}
	eachRecord(frames, func(at recordRange, _ []byte, headers protocol.Headers, readable bool) {
		if readable && !c.Topic.Wants(headers) && !c.isStep(headers, ofFlow) {
			at.unwanted = true
			unwanted = append(unwanted, at)
		}
	})
	return unwanted
}

// isStep reports whether a message is a step that a job of this topic has returned, or a redriven one. A step goes to
// its own queue whatever the filters say, so require_match lets it pass. Its parent header alone does not prove that,
// because a handler may copy it to an event. So it must also end a job (ofFlow) or have been redriven.
func (c *Checker) isStep(headers protocol.Headers, ofFlow bool) bool {
	if _, redrives := jobwire.CutRedriven(headers); !ofFlow && redrives == 0 {
		return false
	}
	parent, found := headers.Get(flow.HeaderParent)
	return found && strings.HasPrefix(string(parent), c.Scope.Topic.Name()+"/")
}

// refuseUnwanted returns the refusal for the first consecutive records that no queue wants and that have the same values in
// the filters' headers, or nil if there are none.
func (c *Checker) refuseUnwanted(v *Violations) error {
	ranges := v.ranges
	first := slices.IndexFunc(ranges, func(at recordRange) bool { return at.unwanted })
	if first < 0 {
		return nil
	}
	records := ranges[first]
	for _, at := range ranges[first+1:] {
		if at.unwanted && at.from == records.to {
			records.to = at.to
		}
	}
	records, values := c.describeUnwanted(v.frames, records)
	topic := c.Scope.Topic.Name()
	return &protocol.Error{Code: protocol.NoDestination, Setting: protocol.SettingRequireMatch.Spec().Name, From: records.from, To: records.to,
		Detail: "no queue of topic " + topic + " wants the message" + values,
		Hint:   "correct its headers, or create a queue that matches them: millrace queues create " + topic + " QUEUE --match HEADER=VALUE"}
}

// maxDescribedHeaders bounds the headers that a refusal names.
const maxDescribedHeaders = 3

// describeUnwanted describes the headers that the topic's filters read, with their values in the first of the records.
// same covers that record and the following ones that have the same values.
func (c *Checker) describeUnwanted(frames []byte, records recordRange) (same recordRange, text string) {
	names := c.Topic.FilterHeaders()
	names = names[:min(len(names), maxDescribedHeaders)]
	same = recordRange{from: records.from, to: records.from}
	eachRecord(frames, func(at recordRange, _ []byte, headers protocol.Headers, _ bool) {
		if at.from != same.to || at.to > records.to {
			return
		}
		if values := describeHeaders(names, headers); at.from == records.from || values == text {
			same.to, text = at.to, values
		}
	})
	return same, text
}

// describeHeaders returns a text such as ` with type="order.paid"`, which is empty without names.
func describeHeaders(names []string, headers protocol.Headers) string {
	var parts []string
	for _, name := range names {
		if value, found := headers.Get(name); found {
			parts = append(parts, fmt.Sprintf(" with %.60s=%.60q", name, value))
		} else {
			parts = append(parts, fmt.Sprintf(" without the header %.60s", name))
		}
	}
	return strings.Join(parts, " and")
}
