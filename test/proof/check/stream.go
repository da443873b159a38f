// Package check judges what the clients of a cluster saw. It does no I/O and shares no logic with the broker.
//
// Times are nanoseconds of one monotonic clock. Every message of a history has a different value.
package check

import (
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/test/history"
)

// Violations lists the answers that no correct cluster could have given.
type Violations []history.Violation

const maxViolations = 100

func (v *Violations) add(rule string, partition uint32, offset uint64, format string, args ...any) {
	if len(*v) < maxViolations {
		*v = append(*v, history.Violation{Rule: rule, Partition: partition, Offset: offset, Detail: fmt.Sprintf(format, args...)})
	}
}

// Contents holds the values of a topic after all faults were healed, by partition and offset.
type Contents [][]string

// counts returns how often each value is stored.
func (c Contents) counts() map[string]int {
	counts := map[string]int{}
	for _, values := range c {
		for _, value := range values {
			counts[value]++
		}
	}
	return counts
}

// Stream is the history of a topic's producers and readers.
type Stream struct {
	Sent  [][]history.Publish // by producer, in the order of sending
	Reads []history.Read
}

// Check finds lost, duplicated, reordered and invented messages.
func (s *Stream) Check(final Contents) Violations {
	const last = "the final reader"
	log := history.Log{Publishes: slices.Concat(s.Sent...), Reads: slices.Clip(s.Reads), Whole: []string{last}}
	for partition, values := range final {
		for offset, value := range values {
			log.Reads = append(log.Reads, history.Read{Reader: last, Partition: uint32(partition), Offset: uint64(offset), Value: value, At: history.NoReturn})
		}
	}
	found := Violations(log.Check())
	for _, r := range s.Reads {
		if r.Offset >= uint64(len(final[r.Partition])) {
			found.add("what was read stays", r.Partition, r.Offset, "%s read %q", r.Reader, r.Value)
		}
	}
	for _, sent := range s.Sent {
		previous := map[uint32]history.Publish{}
		for _, p := range sent {
			if p.Outcome != history.Acked {
				continue
			}
			if values := final[p.Partition]; p.Offset < uint64(len(values)) && values[p.Offset] != p.Value {
				found.add("an acknowledged offset keeps its message", p.Partition, p.Offset, "%q was replaced by %q", p.Value, values[p.Offset])
			}
			if before, ok := previous[p.Partition]; ok && p.Offset < before.Offset {
				found.add("a producer's order is kept", p.Partition, p.Offset, "%q was sent after %q, which is at %d", p.Value, before.Value, before.Offset)
			}
			previous[p.Partition] = p
		}
	}
	return found
}

// Replica compares what one node served as the leader of a partition with what another served.
func Replica(node string, partition uint32, got, want []string) (found Violations) {
	const rule = "replicas are equal"
	for offset := range min(len(got), len(want)) {
		if got[offset] != want[offset] {
			found.add(rule, partition, uint64(offset), "%s has %q instead of %q", node, got[offset], want[offset])
		}
	}
	if len(got) != len(want) {
		found.add(rule, partition, uint64(len(got)), "%s ends here, not at %d", node, len(want))
	}
	return found
}
