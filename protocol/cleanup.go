package protocol

import (
	"strings"

	"github.com/millrace-mq/millrace/internal/base/parse"
)

// Cleanup is a topic's cleanup policy: the bits of the setting of that name.
type Cleanup uint8

// The cleanup policies.
const (
	CleanupDelete  Cleanup = 1 << iota // remove segments by age and size
	CleanupCompact                     // keep the latest message of each key
)

// String returns the policies, separated by commas.
func (c Cleanup) String() string {
	return enumName(c, "cleanup", []string{CleanupDelete: "delete", CleanupCompact: "compact", CleanupDelete | CleanupCompact: "compact,delete"})
}

// ParseCleanup parses the output of String, in any order. It also accepts + as the separator.
func ParseCleanup(text string) (c Cleanup, ok bool) {
	for _, word := range strings.FieldsFunc(text, func(r rune) bool { return r == ',' || r == '+' }) {
		switch parse.Word(word) {
		case "delete":
			c |= CleanupDelete
		case "compact":
			c |= CleanupCompact
		default:
			return 0, false
		}
	}
	return c, c != 0
}

// AllPartitions selects every partition of a topic in place of a partition number.
const AllPartitions uint32 = 1<<32 - 1

// Flags of the header of TOPIC_COMPACT and TOPIC_TRIM.
const (
	CleanupPreview uint16 = 1 << iota // report the current state or the result without changing anything
	CleanupExact                      // TOPIC_TRIM to an offset also hides the earlier messages of its segment; needs metadata level 3
)

// TopicCompact starts key compaction of partitions of the topic in the key, however little of them is dirty. The
// response comes at once; repeat the request as a preview to see the progress.
//
//	partition u32
type TopicCompact struct {
	Partition uint32 // or AllPartitions
}

// AppendTo appends the message to dst.
func (m *TopicCompact) AppendTo(dst []byte) []byte { return appendU32(dst, m.Partition) }

// Decode reads the message from src.
func (m *TopicCompact) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TopicCompact{Partition: c.u32()}
	return c.done("TOPIC_COMPACT")
}

// TopicTrim removes the messages before a position from partitions of the topic in the key. It removes whole
// segments, so the log then begins at the segment that contains the position, or earlier if pending delayed messages
// prevent the removal.
//
//	partition u32 | to position
type TopicTrim struct {
	Partition uint32 // or AllPartitions
	To        Position
}

// AppendTo appends the message to dst.
func (m *TopicTrim) AppendTo(dst []byte) []byte { return m.To.appendTo(appendU32(dst, m.Partition)) }

// Decode reads the message from src.
func (m *TopicTrim) Decode(src []byte) error {
	c := cursor{b: src}
	*m = TopicTrim{Partition: c.u32(), To: c.position()}
	return c.done("TOPIC_TRIM")
}

// CleanupState says whether a partition is being compacted.
type CleanupState uint8

// The states.
const (
	CleanupIdle    CleanupState = iota // no compaction is running
	CleanupQueued                      // waiting for its turn
	CleanupRunning                     // being compacted
)

// String names the state.
func (s CleanupState) String() string {
	return enumName(s, "state", []string{CleanupIdle: "idle", CleanupQueued: "queued", CleanupRunning: "running"})
}

// CleanupReply gives, for each partition, the result of a trim or of the last finished compaction.
//
//	count u32 | count × ( partition u32 | status u16 | state u8 | start u64 | bytes u64 | dirty u64 |
//	sealed u64 | runs u32 | records u64 | freed u64 )
type CleanupReply struct {
	Items []CleanupItem
}

// CleanupItem is one partition.
type CleanupItem struct {
	Partition uint32
	Status    Code // OK, or why the operation failed
	State     CleanupState
	Start     uint64 // first retained offset; for a trim, in the log or its archive
	Bytes     uint64 // of retained log
	Dirty     uint64 // bytes of sealed segments that were never compacted
	Sealed    uint64 // bytes of sealed segments
	Runs      uint32 // compactions finished since the broker started
	Records   uint64 // removed; for a trim, offsets, including archived ones
	Freed     uint64 // bytes
}

// AppendTo appends the message to dst.
func (m *CleanupReply) AppendTo(dst []byte) []byte {
	dst = appendU32(dst, uint32(len(m.Items)))
	for i := range m.Items {
		it := &m.Items[i]
		dst = append(appendU16(appendU32(dst, it.Partition), uint16(it.Status)), uint8(it.State))
		dst = appendU64(appendU64(dst, it.Start), it.Bytes)
		dst = appendU32(appendU64(appendU64(dst, it.Dirty), it.Sealed), it.Runs)
		dst = appendU64(appendU64(dst, it.Records), it.Freed)
	}
	return dst
}

// Decode reads the message from src.
func (m *CleanupReply) Decode(src []byte) error {
	c := cursor{b: src}
	*m = CleanupReply{}
	for range Room(&m.Items, c.count(MaxPartitions, 59)) {
		m.Items = append(m.Items, CleanupItem{Partition: c.u32(), Status: Code(c.u16()), State: CleanupState(c.u8()), Start: c.u64(),
			Bytes: c.u64(), Dirty: c.u64(), Sealed: c.u64(), Runs: c.u32(), Records: c.u64(), Freed: c.u64()})
	}
	return c.done("cleanup reply")
}
