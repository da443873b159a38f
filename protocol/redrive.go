package protocol

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/cespare/xxhash/v2"
)

// RunRedrive is the flag of a PRODUCE run in which every frame is for one subscription, as Prelude.RedriveTo or
// Prelude.RedriveOnlyFor sets, or for one group. It needs the right to read the queue dead-letters.
const RunRedrive uint32 = 1

// RunRedriveAll is the flag of a PRODUCE run in which every frame names a subscription, as Prelude.RedriveFor sets. It
// needs metadata level 7.
const RunRedriveAll uint32 = 32

// RedriveMark says how the ticket of a frame addresses it.
type RedriveMark uint8

// The marks. Those by name need metadata level 7.
const (
	NotRedriven        RedriveMark = iota
	MarkOnlyGeneration             // see Prelude.RedriveTo
	MarkOnlyName                   // see Prelude.RedriveOnlyFor
	MarkAllAndName                 // see Prelude.RedriveFor
	MarkOnlyGroup                  // see Prelude.RedriveToGroup; it needs metadata level 9
)

// A ticket that names a subscription or a group has one of these values in its top bits, and the hash of the name in
// the others.
const (
	nameHashBits = 59
	allAndName   = 0b10
	onlyName     = 0b11
	onlyGroup    = 0b101
)

// noGeneration is a generation that no subscription has.
const noGeneration = math.MaxUint32

// redriveTicket is set in a ticket that holds the generation of a subscription. No log index is that large.
const redriveTicket = 1 << 61

// queueOnlyTicket is set beside redriveTicket in a frame that stream readers and groups skip.
const queueOnlyTicket = 1 << 32

// RedriveTo addresses the frame to the subscription with that generation. Other subscriptions count its messages as
// acked without delivering them.
func (p *Prelude) RedriveTo(generation uint32) {
	p.Flags, p.Ticket = p.Flags|FlagTicket, redriveTicket|uint64(generation)
}

// RedriveToGroup addresses the frame to a consumer group. Subscriptions, stream readers and other groups skip it.
func (p *Prelude) RedriveToGroup(group string) {
	p.Flags, p.Ticket = p.Flags|FlagTicket, nameTicket(onlyGroup, group)
}

// RedrivenToGroup reports whether RedriveToGroup has addressed the frame to that group.
func (p *Prelude) RedrivenToGroup(group string) bool {
	return p.forGroup() && p.Ticket == nameTicket(onlyGroup, group)
}

func (p *Prelude) forGroup() bool {
	return p.Flags&FlagTicket != 0 && p.Ticket>>nameHashBits == onlyGroup
}

// RedrivenTo returns what RedriveTo set. A frame for a group has a generation that no subscription has.
func (p *Prelude) RedrivenTo() (generation uint32, ok bool) {
	if p.forGroup() {
		return noGeneration, true
	}
	return uint32(p.Ticket), p.Flags&FlagTicket != 0 && (p.Ticket&^queueOnlyTicket)>>32 == redriveTicket>>32
}

// HideFromReaders makes stream readers and groups skip a frame that RedriveTo has addressed. Only the broker sets this.
func (p *Prelude) HideFromReaders() {
	p.Ticket |= queueOnlyTicket
}

// HiddenFromReaders returns what HideFromReaders set. It is true of a frame for a group too.
func (p *Prelude) HiddenFromReaders() bool {
	_, addressed := p.RedrivenTo()
	return addressed && p.Ticket&queueOnlyTicket != 0 || p.forGroup()
}

// RedriveFor marks the frame as a redrive for all subscriptions, which must reach the named one. The broker refuses
// the frame if the topic has no such subscription, or if its filter excludes a message.
func (p *Prelude) RedriveFor(subscription string) {
	p.Flags, p.Ticket = p.Flags|FlagTicket, nameTicket(allAndName, subscription)
}

// RedriveOnlyFor is RedriveTo by name. The broker stores the frame with the generation that has this name on arrival.
func (p *Prelude) RedriveOnlyFor(subscription string) {
	p.Flags, p.Ticket = p.Flags|FlagTicket, nameTicket(onlyName, subscription)
}

// nameTicket returns the value of a frame's ticket field that addresses a redriven message to the subscription with the
// given name. The field has no room for a name, so it holds kind in its top bits, and a hash
// of the name in the rest.
func nameTicket(kind uint64, name string) uint64 {
	return kind<<nameHashBits | xxhash.Sum64String(name)>>(64-nameHashBits)
}

// RedriveMark returns the mark of the frame.
func (p *Prelude) RedriveMark() RedriveMark {
	if p.Flags&FlagTicket == 0 {
		return NotRedriven
	}
	switch p.Ticket >> nameHashBits {
	case allAndName:
		return MarkAllAndName
	case onlyName:
		return MarkOnlyName
	case onlyGroup:
		return MarkOnlyGroup
	}
	if _, ok := p.RedrivenTo(); ok {
		return MarkOnlyGeneration
	}
	return NotRedriven
}

// Names reports whether RedriveFor or RedriveOnlyFor has marked the frame with that subscription.
func (p *Prelude) Names(subscription string) bool {
	mark := p.RedriveMark()
	byName := mark == MarkAllAndName || mark == MarkOnlyName
	return byName && p.Ticket == nameTicket(p.Ticket>>nameHashBits, subscription)
}

// SetTicket replaces the ticket of a verified frame that has one, in place.
func (f Frame) SetTicket(ticket uint64) {
	const ticketSize = 8 // it ends the prelude
	at := HeaderSize + len(f.Key()) + preludeSize(f.Prelude().Flags) - ticketSize
	binary.BigEndian.PutUint64(f[at:], ticket)
	f.Seal()
}

// SetRunFlags sets the flags of a PRODUCE header, after PutProduce.
func (h *Header) SetRunFlags(flags uint32) { h.put32(1, uint32(h[1])<<24|flags&0xFFFFFF) }

// CheckRedriveRun is CheckRun for a run with the flag RunRedrive.
//
// Errors: those of CheckRun; BadRequest for a frame that is delayed, has IDs, or is not addressed to a subscription.
func CheckRedriveRun(b []byte, maxMessage uint32) (Run, error) {
	return checkMarkedRun(b, maxMessage, false)
}

// CheckRedriveAllRun is CheckRedriveRun for a run with the flag RunRedriveAll.
func CheckRedriveAllRun(b []byte, maxMessage uint32) (Run, error) {
	return checkMarkedRun(b, maxMessage, true)
}

// checkMarkedRun is CheckRun for a redrive, whose frames carry a mark in the ticket field. CheckRun refuses tickets, so
// it is given a copy without them. Every mark must be MarkAllAndName if forAll is set, and none otherwise.
func checkMarkedRun(b []byte, maxMessage uint32, forAll bool) (Run, error) {
	plain := make([]byte, 0, len(b)) // the frames without their tickets
	for rest := b; len(rest) > 0; {
		n, err := CheckStored(rest, MaxDataFrame)
		if err != nil {
			return Run{}, err
		}
		f := Frame(rest[:n])
		p := f.Prelude()
		mark := p.RedriveMark()
		marked := mark != NotRedriven && (mark == MarkAllAndName) == forAll
		if !marked || p.Flags&FlagDeliverAt != 0 {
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
