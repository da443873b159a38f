package letters

import (
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/queue"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// A mark is a position in a dead-letter topic. It includes the topic's id, because a recreated topic starts at offset
// 0 again.
//
//	topic's id, low 14 bits │ partition, 10 bits │ offset, low 40 bits
//
// Truncating the offset or the id can only lengthen a search. The mark 0 means that the topic did not exist.
const (
	offsetBits    = 40
	partitionBits = 10 // protocol.MaxPartitions
)

// Mark packs a position in a dead-letter topic into one number, in the layout above. A queue stores it when a message
// starts dying, so that after a crash the search for that message's letter can start there.
func Mark(topic uint64, partition uint32, offset uint64) uint64 {
	return topic<<(offsetBits+partitionBits) | uint64(partition)<<offsetBits | offset&(1<<offsetBits-1)
}

// Partition is the dead-letter partition that receives the letters of partition source.
func Partition(source uint32, partitions int) uint32 { return source % uint32(partitions) }

// PartitionsEver lists, in ascending order, the partitions that source has mapped to while a topic grew to its size.
func PartitionsEver(source uint32, partitions int) (list []uint32) {
	for n := 1; n <= partitions; n++ {
		list = append(list, Partition(source, n))
	}
	slices.Sort(list)
	return slices.Compact(list)
}

// Ranges works out where to search for a letter that may already have been written. mark is where the dead-letter topic
// ended when the message, from the partition source, started dying. It adds each partition to search to from, with the
// lowest offset. That is normally one partition, from the mark on. If the topic has been created again or gained
// partitions since, it is every partition that source can ever have mapped to.
func Ranges(from map[uint32]uint64, topic uint64, partitions int, source uint32, mark uint64) {
	add := func(partition uint32, offset uint64) {
		if old, there := from[partition]; !there || offset < old {
			from[partition] = offset
		}
	}
	// now is the partition that source maps to today, and then is the one in the mark. known says that the mark belongs
	// to this topic, and not to an earlier one of the same name.
	now, then := Partition(source, partitions), uint32(mark>>offsetBits&(1<<partitionBits-1))
	known := (mark^topic<<(offsetBits+partitionBits))>>(offsetBits+partitionBits) == 0 && mark != 0
	if known && then == now {
		add(now, mark&(1<<offsetBits-1))
		return
	}
	for _, p := range PartitionsEver(source, partitions) {
		switch {
		case known && p == then:
			add(p, mark&(1<<offsetBits-1))
		default:
			add(p, 0)
		}
	}
}

// LetterSource identifies the queue or consumer group that a dead letter comes from.
type LetterSource struct {
	Topic        string
	Partition    uint32
	Subscription string
	Generation   uint32
	Group        []byte `json:",omitempty"` // in place of Subscription and Generation; it need not be UTF-8

	// Since is the time of the queue's last rewind, in ns since 1970, or 0. A replayed job can die again, so earlier letters
	// are not taken for its new one, and no new letter bears an earlier time.
	Since int64 `json:",omitempty"`
}

// Headers returns the headers of a letter written at now: origin and cause, then the message's own headers.
//
// If they exceed protocol.MaxHeaders, the details of the last delivery are left out. If that is not enough, the letter
// keeps as many of the message's headers as fit and is marked incomplete.
func (s *LetterSource) Headers(d *queue.Dying, now int64, own protocol.Headers) protocol.Headers {
	reason, _, _ := strings.Cut(d.Reason, ": ")
	for _, told := range []*queue.Dying{d, {Offset: d.Offset, Attempts: d.Attempts, Reason: reason}} {
		if h := s.prefix(told, now, ""); len(h)+len(own) <= protocol.MaxHeaders {
			return append(h, own...)
		}
	}
	h := s.prefix(d, now, jobwire.LacksHeaders)
	for name, value, rest, ok := own.Next(); ok; name, value, rest, ok = rest.Next() {
		if jobwire.IsDeadLetterHeader(name) { // left by an earlier dead-lettering; the user's headers take precedence
			continue
		}
		if more, err := h.Append(string(name), value); err == nil {
			h = more
		}
	}
	return h
}

// Unreadable returns the headers of the letter of a message that could not be read.
func (s *LetterSource) Unreadable(d *queue.Dying, now int64) protocol.Headers {
	return s.prefix(d, now, jobwire.LacksMessage)
}

// prefix returns the headers that the broker puts first in a dead letter: where the message came from, its attempts,
// and why it died. Unknown values are left out. lacks, unless empty, names what the letter is missing of the original
// message. The time of death always comes last, and so marks where the message's own headers begin.
func (s *LetterSource) prefix(d *queue.Dying, now int64, lacks string) (h protocol.Headers) {
	put := func(name, value string) {
		if value != "" {
			h, _ = h.Append(name, []byte(value)) // names, numbers and a reason are far below protocol.MaxHeaders
		}
	}
	reason, detail, _ := strings.Cut(d.Reason, ": ")
	put(jobwire.HeaderOriginTopic, s.Topic)
	put(jobwire.HeaderOriginPartition, strconv.FormatUint(uint64(s.Partition), 10))
	put(jobwire.HeaderOriginOffset, strconv.FormatUint(d.Offset, 10))
	put(jobwire.HeaderSubscription, s.Subscription)
	put(s.identity())
	put(jobwire.HeaderAttempts, strconv.FormatUint(uint64(d.Attempts), 10))
	put(jobwire.HeaderFirstDelivery, stamp(d.FirstDelivery))
	put(jobwire.HeaderLastDelivery, stamp(d.LastDelivery))
	put(jobwire.HeaderLastHolder, d.Holder)
	put(jobwire.HeaderDeadReason, reason)
	put(jobwire.HeaderDeadError, detail)
	put(jobwire.HeaderIncomplete, lacks)
	put(jobwire.HeaderDeadAt, stamp(max(now, s.Since, 1)))
	return h
}

// identity returns the header that tells the source's letters from the others of its partition.
func (s *LetterSource) identity() (name, value string) {
	if s.isGroup() {
		return jobwire.HeaderOriginGroup, string(s.Group)
	}
	return jobwire.HeaderGeneration, strconv.FormatUint(uint64(s.Generation), 10)
}

func (s *LetterSource) isGroup() bool { return len(s.Group) > 0 }

// reader returns the name of the queue or group, which share their access rules.
func (s *LetterSource) reader() string { return s.Subscription + string(s.Group) }

// stamp formats a time; 0 is unknown.
func stamp(ns int64) string {
	if ns == 0 {
		return ""
	}
	return time.Unix(0, ns).UTC().Format(time.RFC3339Nano)
}

// Offset reports whether a dead letter with these headers comes from the queue s, and returns the offset of its message
// there. A letter from before the queue's last rewind does not count.
func (s *LetterSource) Offset(h protocol.Headers) (offset uint64, mine bool) {
	h, _ = jobwire.SplitDeadLetterHeaders(h) // the message's own headers may have the same names
	is := func(name, want string) bool {
		got, ok := h.Get(name)
		return ok && string(got) == want
	}
	if !is(jobwire.HeaderOriginTopic, s.Topic) || !is(jobwire.HeaderOriginPartition, strconv.FormatUint(uint64(s.Partition), 10)) ||
		!is(s.identity()) {
		return 0, false
	}
	if s.Since != 0 && deadBefore(h, s.Since) {
		return 0, false
	}
	text, _ := h.Get(jobwire.HeaderOriginOffset)
	offset, err := strconv.ParseUint(string(text), 10, 64)
	return offset, err == nil
}

// deadBefore reports whether a letter was written before a time, in ns since 1970.
func deadBefore(h protocol.Headers, t int64) bool {
	died, known := deadAt(h)
	return known && died < t
}

// deadAt returns when a letter was written, in ns since 1970, or 0 if it does not say.
func deadAt(h protocol.Headers) (ns int64, known bool) {
	text, _ := h.Get(jobwire.HeaderDeadAt)
	died, err := time.Parse(time.RFC3339Nano, string(text))
	if err != nil {
		return 0, false
	}
	return died.UnixNano(), true
}
