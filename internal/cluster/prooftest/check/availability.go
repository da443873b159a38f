package check

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/history"
)

// MaxPause is how long a busy partition may go without an acknowledgement while a healthy majority exists.
const MaxPause = 8 * time.Second

// Window is a period with one fault that leaves a healthy majority. It begins with the fault, and includes the recovery.
type Window struct {
	Fault    string
	From, To int64
}

// Availability finds the windows in which a producer got no acknowledgement from a partition for longer than MaxPause.
// Every producer must have kept publishing to all of its partitions.
func (s *Stream) Availability(windows []Window) (found Violations) {
	for producer, sent := range s.Sent {
		var acks [][]int64 // by partition
		for _, p := range sent {
			for len(acks) <= int(p.Partition) {
				acks = append(acks, nil)
			}
			if p.Outcome == history.Acked {
				acks[p.Partition] = append(acks[p.Partition], p.Returned)
			}
		}
		for partition, times := range acks {
			slices.Sort(times)
			for _, w := range windows {
				if from, pause := longestPause(times, w); pause > MaxPause {
					found.add("a busy partition acknowledges again in time", uint32(partition), 0, "producer %d got nothing for %v from %v on, after %s at %v",
						producer, pause, time.Duration(from), w.Fault, time.Duration(w.From))
				}
			}
		}
	}
	return found
}

// longestPause returns the longest part of a window that contains none of the sorted times.
func longestPause(times []int64, w Window) (from int64, pause time.Duration) {
	first, _ := slices.BinarySearch(times, w.From)
	end, _ := slices.BinarySearch(times, w.To)
	last := w.From
	for _, t := range append(times[first:end:end], w.To) {
		if d := time.Duration(t - last); d > pause {
			from, pause = last, d
		}
		last = t
	}
	return from, pause
}

// Readable finds the acknowledged messages that are missing from what was read after their acknowledgement.
func (s *Stream) Readable(read Contents, began int64) (found Violations) {
	for _, p := range slices.Concat(s.Sent...) {
		if p.Outcome != history.Acked || p.Returned >= began {
			continue
		}
		if values := read[p.Partition]; p.Offset >= uint64(len(values)) || values[p.Offset] != p.Value {
			found.add("an acknowledged message is readable", p.Partition, p.Offset, "%q is not among the %d messages read", p.Value, len(values))
		}
	}
	return found
}
