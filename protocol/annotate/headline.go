package annotate

import (
	"fmt"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
)

// NameOf returns a frame's name: the opcode of a REQUEST or RESPONSE, and otherwise the class.
func NameOf(frame []byte) string {
	if len(frame) < protocol.HeaderSize {
		return ""
	}
	h := protocol.HeaderOf(frame)
	if m := h.Magic(); m == protocol.MagicRequest || m == protocol.MagicResponse {
		return h.Opcode().String()
	}
	return h.Magic().String()
}

// Headline summarizes a complete frame's header and size in one line.
func Headline(frame []byte) string {
	if len(frame) < protocol.HeaderSize {
		return fmt.Sprintf("%d bytes", len(frame))
	}
	h := protocol.HeaderOf(frame)
	words := []string{h.Magic().String()}
	add := func(format string, args ...any) { words = append(words, fmt.Sprintf(format, args...)) }
	status := protocol.OK
	switch h.Magic() {
	case protocol.MagicRequest:
		add("%s #%d", h.Opcode(), h.Correlation())
		if n := uint64(h.KeySize()); n > 0 && protocol.HeaderSize+n <= uint64(len(frame)) {
			add("%s", quote(frame[protocol.HeaderSize:][:n]))
		} else if h.RequestHandle() != 0 {
			add("handle %d", h.RequestHandle())
		}
	case protocol.MagicResponse:
		add("%s #%d %s", h.Opcode(), h.Correlation(), h.Status().Name())
		status = h.Status()
	case protocol.MagicData:
		words = append(words, dataHeadline(frame)...)
	case protocol.MagicProduce:
		add("handle %d sequence %d %s, %d bytes follow", h.Handle(), h.Offset(), h.Level(), h.RunBytes())
	case protocol.MagicAck:
		add("handle %d %s", h.Handle(), h.AckStatus().Name())
		status = h.AckStatus()
		if status == protocol.OK && h.AckFlags()&protocol.AckElsewhere != 0 {
			add("in another partition, records %d %s", h.RecordCount(), h.Level())
		} else if status == protocol.OK {
			add("offset %d records %d %s", h.Offset(), h.RecordCount(), h.Level())
		}
	case protocol.MagicDeliver:
		add("subscription %d end %d, %d bytes follow", h.Subscription(), h.Offset(), h.RunBytes())
	case protocol.MagicCredit:
		add("subscription %d +%d", h.Subscription(), h.RecordCount())
	case protocol.MagicGoAway:
		add("%s", h.GoAwayStatus().Name())
		status = h.GoAwayStatus()
	}
	// For an error, add the detail from the payload.
	if status != protocol.OK {
		var e protocol.Error
		if at := uint64(protocol.HeaderSize) + uint64(h.KeySize()); at <= uint64(len(frame)) && e.Decode(status, frame[at:]) == nil && e.Detail != "" {
			add("%s", quote([]byte(e.Detail)))
		}
	}
	return strings.Join(words, " ") + fmt.Sprintf("  %d B", len(frame))
}

// dataHeadline returns a DATA frame's control opcode, position and record count, or the error if it is damaged.
func dataHeadline(frame []byte) (words []string) {
	h := protocol.HeaderOf(frame)
	if _, err := protocol.CheckStored(frame, protocol.MaxDataFrame); err != nil {
		return []string{"!! " + err.Error()}
	}
	f := protocol.Frame(frame)
	if op := f.Opcode(); op != protocol.ControlNone {
		words = append(words, op.String())
	}
	if f.Index() != 0 {
		words = append(words, fmt.Sprintf("@%d index %d", h.Offset(), f.Index()))
	}
	return append(words, fmt.Sprintf("records %d", h.RecordCount()))
}
