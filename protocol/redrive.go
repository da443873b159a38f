package protocol

import "fmt"

// RunRedrive is the flag of a PRODUCE run in which every frame is for one subscription, as Prelude.RedriveTo sets. It
// needs the right to alter the topic.
const RunRedrive uint32 = 1

// redriveTicket is set in a ticket that holds the generation of a subscription. No log index is that large.
const redriveTicket = 1 << 61

// RedriveTo addresses the frame to the subscription with that generation. Other subscriptions count its messages as
// acked without delivering them. Stream readers and groups get them as usual.
func (p *Prelude) RedriveTo(generation uint32) {
	p.Flags, p.Ticket = p.Flags|FlagTicket, redriveTicket|uint64(generation)
}

// RedrivenTo returns what RedriveTo set.
func (p *Prelude) RedrivenTo() (generation uint32, ok bool) {
	return uint32(p.Ticket), p.Flags&FlagTicket != 0 && p.Ticket>>32 == redriveTicket>>32
}

// SetRunFlags sets the flags of a PRODUCE header, after PutProduce.
func (h *Header) SetRunFlags(flags uint32) { h.put32(1, uint32(h[1])<<24|flags&0xFFFFFF) }

// CheckRedriveRun is CheckRun for a run with the flag RunRedrive.
//
// Errors: those of CheckRun; BadRequest for a frame that is delayed, has IDs, or is not addressed to a subscription.
func CheckRedriveRun(b []byte, maxMessage uint32) (Run, error) {
	plain := make([]byte, 0, len(b)) // the frames without their tickets
	for rest := b; len(rest) > 0; {
		n, err := CheckStored(rest, MaxDataFrame)
		if err != nil {
			return Run{}, err
		}
		f := Frame(rest[:n])
		p := f.Prelude()
		if _, ok := p.RedrivenTo(); !ok || p.Flags&FlagDeliverAt != 0 {
			return Run{}, &Error{Code: BadRequest, Detail: fmt.Sprintf("the frame at byte %d of a redrive run is delayed or names no queue", len(b)-len(rest))}
		}
		if f.HasIDs() {
			return Run{}, &Error{Code: BadRequest, Detail: fmt.Sprintf("the frame at byte %d of a redrive run is marked as having message IDs", len(b)-len(rest))}
		}
		p.Flags &^= FlagTicket
		plain, rest = appendFrame(plain, p, f.Key(), f.Body(), f.Header().RecordCount()), rest[n:]
	}
	r, err := CheckRun(plain, maxMessage)
	if err != nil {
		return Run{}, err
	}
	r.Bytes, r.Flags = b, r.Flags|FlagTicket
	return r, nil
}
