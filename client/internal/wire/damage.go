package wire

import "github.com/millrace-mq/millrace/protocol"

// Damage tracks a damaged frame at a reader's position in one partition. The frame's own header, such as its record
// count, may be the damaged part, so the next intact frame determines the extent:
//
//	next ▶ ░░░░░ │ intact     the damage reaches from next to the first offset of the intact frame
//
// Offsets that were already read or reported do not count. The zero value means no damage.
//
// Ownership: the goroutine that reads the partition.
type Damage struct {
	at    uint64 // 1 + the offset at which a damaged frame arrived; 0 = none
	to    uint64 // the end offset that the skipped frame claims
	cause error  // the error of the skipped frame; nil = none was skipped
}

// Note records that a damaged frame arrived at offset next, and reports whether that is the first time. The first time,
// the frame may have been corrupted in transit, so the caller fetches it again.
func (d *Damage) Note(next uint64) bool {
	if d.at == next+1 {
		return false
	}
	*d = Damage{at: next + 1}
	return true
}

// Remedy is how a reader goes on after a damaged frame.
type Remedy uint8

// The remedies.
const (
	Refetch   Remedy = iota // subscribe again, because the frame may have been corrupted in transit
	SkipFrame               // read on after the frame; the next intact one shows how many records are lost
	GiveUp                  // report records as lost, and subscribe again after them
)

// Decision is a Remedy with its extent.
type Decision struct {
	Remedy Remedy
	Bytes  int    // for SkipFrame, the size of the frame
	LostTo uint64 // for GiveUp, the offset after the lost records
}

// Met decides how to continue after the frame at the start of b failed verification with cause. next is the expected
// offset, last reports whether the run ends with b, and end is the partition's end according to the broker.
//
// The first time, the frame is fetched again. After that it is skipped, or given up if no following frame can show the
// extent of the damage.
func (d *Damage) Met(cause error, b []byte, last bool, next, end uint64) Decision {
	if d.Note(next) {
		return Decision{Remedy: Refetch}
	}
	size, err := protocol.SizeStored(b, protocol.MaxDataFrame)
	if d.cause == nil { // no frame has been skipped yet
		d.to = next + 1 // at least one record is lost, and more if the header's claim is plausible
		if err == nil && size > 0 {
			if base, claimed := protocol.Frame(b).Span(); base <= next && claimed > next && claimed <= end {
				d.to = claimed
			}
			if size < len(b) || size == len(b) && !last { // another frame follows, and will show the true extent
				d.cause = cause
				return Decision{Remedy: SkipFrame, Bytes: size}
			}
		}
	}
	to := d.to
	*d = Damage{at: to + 1} // if the broker sends the same frame for that offset, do not fetch it again
	return Decision{Remedy: GiveUp, LostTo: to}
}

// Passed returns and clears the error of the frame that was skipped before an intact one. It returns nil if none was.
func (d *Damage) Passed() error {
	cause := d.cause
	d.cause = nil
	return cause
}

// DamagedRange returns the offsets that a CORRUPT response covers for a reader that is at next and ends at stop. The
// range is empty when only control records are damaged: they have no offsets, and a subscription at next begins after
// them.
func DamagedRange(e *protocol.Error, next, stop uint64) (from, to uint64) {
	from = max(e.From, next)
	return from, max(from, min(e.To, stop))
}
