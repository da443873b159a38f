package check

import (
	"slices"
	"time"

	"github.com/millrace-mq/millrace/test/history"
)

// MaxPause is how long a busy partition may go without an acknowledgement, a delivery or a transaction while a healthy majority exists.
const MaxPause = 8 * time.Second

// Window is a period with one fault that leaves a healthy majority. It begins with the fault, and includes the recovery.
type Window struct {
	Fault    string
	From, To int64
}

// Progress finds the windows in which an activity completed nothing in a partition for longer than MaxPause. times
// are those of its completed operations, sorted.
func Progress(partition uint32, times []int64, windows []Window) (found Violations) {
	for _, w := range windows {
		if from, pause := longestPause(times, w); pause > MaxPause {
			found.add("work continues in time", partition, 0, "nothing for %v from %v on, after %s at %v", pause, time.Duration(from), w.Fault, time.Duration(w.From))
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
