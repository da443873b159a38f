package protocol

// What the tests of package protocol_test look at from inside. They stand outside because they use
// annotate, which imports protocol.

const (
	FlagsKnown   = flagsKnown
	RecordPrefix = recordPrefix
	ReaderMin    = readerMin
	ReaderMax    = readerMax
	MaxBars      = maxBars
	MaxPayload   = maxPayload
	MaxErrorText = maxErrorText
	TraceMin     = minSizeTraceEvent
	SettledMin   = minSizeSettled
)

// SettleMin is the size of an empty item of a Settle.
var SettleMin = len((&Settle{Items: make([]SettleItem, 1)}).AppendTo(nil)) - len((&Settle{}).AppendTo(nil))

var (
	AppendFrame   = appendFrame
	AppendRecord  = appendRecord
	AppendU32     = appendU32
	AppendU64     = appendU64
	Clip          = clip
	CheckRecords  = checkRecords
	PreludeSizeOf = preludeSize
	SplitRecord   = splitRecord
)

// Room is the size of the reader's buffer.
func (r *Reader) Room() int { return len(r.buf) }

// Counted is the size that the record keeps in account.
func (m *SettleRecord) Counted() int { return m.size }
