package session

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
)

// field is one field of a response as it is compared.
type field struct {
	name    string
	value   string
	freedom annotate.Freedom
	kind    string // of a number that clients repeat: handle, lease, ticket, …; empty = none
	number  uint64
}

// item is a response or a delivered message. Items with the same key have a fixed order, and are compared pairwise.
type item struct {
	key    string
	what   string // for display
	fields []field
}

// reader turns the frames of a broker into items. A recorded and a running connection have one each.
type reader struct {
	subscription uint32
	follow       uint64 // bytes of DATA frames of a run that are still to come
	leased       bool   // the run has a lease table
	grants       []protocol.Grant
}

// ackKey is the key of the responses to runs of a handle.
func ackKey(handle uint32) string { return fmt.Sprintf("ack %d", handle) }

// take returns the items to compare in a frame of the broker. A DELIVER header has none unless it ends its
// subscription, but it says to which subscription and leases the following DATA frames belong. PING and PONG have none.
func (r *reader) take(frame []byte) []item {
	h := protocol.HeaderOf(frame)
	switch h.Magic() {
	case protocol.MagicResponse:
		return []item{{fmt.Sprintf("response %d", h.Correlation()), "RESPONSE " + annotate.NameOf(frame), fieldsOf(frame)}}
	case protocol.MagicAck:
		return []item{{ackKey(h.Handle()), "ACK", fieldsOf(frame)}}
	case protocol.MagicGoAway:
		return []item{{"goaway", "GOAWAY", fieldsOf(frame)}}
	case protocol.MagicDeliver:
		r.subscription, r.follow = h.Subscription(), uint64(h.RunBytes())
		r.leased, r.grants = h.DeliverFlags()&protocol.DeliverLeases != 0, r.grants[:0]
		if r.leased {
			r.table(frame)
		}
		if h.DeliverFlags()&protocol.DeliverDone != 0 {
			return []item{{fmt.Sprintf("done %d", r.subscription), "the end of a subscription", nil}}
		}
	case protocol.MagicData:
		r.follow -= min(r.follow, uint64(len(frame)))
		return r.records(frame)
	}
	return nil
}

// table reads the grants of a run. A run is one delivery, and its grants say which of its messages are leased under
// which lease.
func (r *reader) table(frame []byte) {
	var g protocol.Grant
	for p := range annotate.Explain(frame, 0) {
		if p.Wrong {
			return
		}
		switch name := p.Name[strings.LastIndexByte(p.Name, '.')+1:]; name {
		case "lease":
			g = protocol.Grant{Lease: p.Num}
		case "base":
			g.Base = p.Num
		case "records":
			if strings.HasPrefix(p.Name, "leases[") { // the last field of a grant; the header has one of that name too
				g.Records = uint32(p.Num)
				r.grants = append(r.grants, g)
			}
		}
	}
}

// leaseOf returns the lease of an offset.
func (r *reader) leaseOf(offset uint64) (lease uint64, ok bool) {
	for _, g := range r.grants {
		if offset >= g.Base && offset-g.Base < uint64(g.Records) {
			return g.Lease, true
		}
	}
	return 0, false
}

// records returns an item for each message of a delivered frame, with its fields. In a run with leases it leaves out
// the messages that are not leased. Control records have no items.
func (r *reader) records(frame []byte) (items []item) {
	h := protocol.HeaderOf(frame)
	base, last := h.Offset(), -1
	var one *item
	// Add appends a field to the item of message i, and starts that item at its first field.
	add := func(i int, name, value string) {
		if i != last {
			offset := base + uint64(i)
			lease, ok := r.leaseOf(offset)
			last, one = i, nil
			if r.leased && !ok {
				return
			}
			items = append(items, item{key: fmt.Sprintf("subscription %d", r.subscription), what: "a message"})
			one = &items[len(items)-1]
			one.fields = append(one.fields, field{"offset", strconv.FormatUint(offset, 10), annotate.Place, "offset", offset})
			if r.leased {
				one.fields = append(one.fields, field{"lease", strconv.FormatUint(lease, 10), annotate.Ident, "lease", lease})
			}
		}
		if one != nil && i == last {
			one.fields = append(one.fields, field{name: name, value: value})
		}
	}
	for p := range annotate.Explain(frame, -1) {
		switch rest, ok := strings.CutPrefix(p.Name, "records["); {
		case p.Wrong:
			add(max(last, 0), "wrong", p.Value)
		case ok:
			number, name, _ := strings.Cut(rest, "].")
			i, err := strconv.Atoi(number)
			// Lengths and relative offsets depend on the content and the framing.
			if err == nil && !strings.HasSuffix(name, "Len") && name != "relOffset" {
				add(i, name, string(p.Bytes))
			} else if err == nil && name == "valueLen" { // it tells an empty value from none
				add(i, name, p.Value)
			}
		// Records that cannot be taken apart are compared as one.
		case p.Name == "body" && h.RecordCount() > 0, p.Name == "compressed":
			add(0, p.Name, string(p.Bytes))
		}
	}
	return items
}

// fieldsOf lists the fields of a response. Each has its freedom, which says how it may differ between two runs, and its
// kind if clients echo it.
func fieldsOf(frame []byte) (list []field) {
	name := annotate.NameOf(frame)
	for p := range annotate.Explain(frame, 0) {
		if p.Name == "keySize" || p.Name == "payloadSize" || strings.HasSuffix(p.Name, ".size") && len(p.Bytes) == 2 {
			continue // its content is compared separately
		}
		f := field{name: p.Name, value: string(p.Bytes), freedom: annotate.FreedomOf(name, p), number: p.Num}
		if p.Number || p.Wrong {
			f.value = p.Value
		}
		f.kind = kindOf(frame, p, f.freedom)
		list = append(list, f)
	}
	return list
}

// kindOf classifies a field whose value one side chooses and the other echoes. Fields that hold the same thing under
// different names get one kind, so that a value learned from a response can replace the recorded one in later requests.
// It returns "" for any other field.
func kindOf(frame []byte, p annotate.Part, freedom annotate.Freedom) string {
	name := p.Name[strings.LastIndexByte(p.Name, '.')+1:]
	h := protocol.HeaderOf(frame)
	switch {
	case !p.Number:
		return ""
	case name == "offset" && h.Magic() == protocol.MagicAck && h.AckFlags()&protocol.AckTicket != 0:
		return "ticket"
	case freedom == annotate.Ident && name == "index":
		return "ticket"
	case freedom == annotate.Ident && name == "epoch":
		return "producerEpoch"
	case freedom == annotate.Ident:
		return name
	case freedom == annotate.Place && (name == "offset" || name == "base"):
		return "offset"
	}
	return ""
}
