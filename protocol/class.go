package protocol

import "fmt"

// Direction is the side that sends a frame class.
type Direction string

// The directions.
const (
	ToBroker Direction = "client → broker"
	ToClient Direction = "broker → client"
	BothWays Direction = "both"
	Peers    Direction = "broker ↔ broker"
)

// FieldSpec is one field of a header.
type FieldSpec struct {
	Name string
	Pos  int // first byte in the header
	Size int // bytes
	Text string
}

// ClassSpec is one row of the class table: how a class uses the 28 bytes after the magic byte.
type ClassSpec struct {
	Magic  Magic
	Name   string
	Dir    Direction
	Since  uint8 // protocol version; 0 = reserved
	Fields []FieldSpec
	Body   string // what follows the header
}

const sizesText = "length of the key in bytes"

func fields(f ...FieldSpec) []FieldSpec {
	return append([]FieldSpec{{"magic", 0, 1, "class and version"}}, f...)
}

var (
	keySizeField     = FieldSpec{"keySize", 17, 4, sizesText}
	payloadSizeField = FieldSpec{"payloadSize", 21, 4, "length of the payload in bytes"}
)

// Classes defines the frame classes and their header fields. docs/reference/protocol.md and the decoding tools are generated
// from it.
var Classes = []ClassSpec{
	{MagicData, "DATA", BothWays, 1, fields(
		FieldSpec{"timestamp", 1, 8, "append time, ns since 1970; stamped by the broker, never decreases in a partition"},
		FieldSpec{"offset", 9, 8, "base offset, stamped by the broker"},
		keySizeField, payloadSizeField,
		FieldSpec{"recordCount", 25, 4, "number of offsets covered; 0 for a control record"}),
		"key, prelude, records, 28-byte tail; stored in wire format"},
	{MagicRequest, "REQUEST", ToBroker, 1, fields(
		FieldSpec{"opcode", 1, 2, "the operation"},
		FieldSpec{"flags", 3, 2, "depends on the opcode"},
		FieldSpec{"timeoutMillis", 5, 4, "how long the broker may wait; 0 = not at all"},
		FieldSpec{"correlation", 9, 8, "repeated in the response"},
		keySizeField, payloadSizeField,
		FieldSpec{"handle", 25, 4, "from OPEN; 0 = addressed by name in the key"}),
		"key, arguments"},
	{MagicResponse, "RESPONSE", ToClient, 1, fields(
		FieldSpec{"opcode", 1, 2, "of the request"},
		FieldSpec{"status", 3, 2, "0 = success, otherwise the payload is an Error"},
		FieldSpec{"throttleMillis", 5, 4, "pause before the next request"},
		FieldSpec{"correlation", 9, 8, "of the request"},
		keySizeField, payloadSizeField,
		FieldSpec{"items", 25, 4, "items of a list; for OPEN, the bits 1 = send DEFLATE, 2 = log_append_time, 4 = LZ4 is stored, 8 = send LZ4 and 4096 = Kafka frames are stored"}),
		"result"},
	{MagicProduce, "PRODUCE", ToBroker, 1, fields(
		FieldSpec{"acks", 1, 1, "requested level: 0 none, 1 written, 2 durable, 3 quorum, 255 the topic's floor"},
		FieldSpec{"flags", 2, 3, "1 redrive: the ticket of each frame is 2^61 plus the generation of the only queue that delivers it, or from metadata level 7, 2^60 + 2^59 plus the top 59 bits of the xxh64 of its name; from level 9 the broker stores 2^61 + 2^32 plus the generation, and stream readers skip such frames. The run needs the right read on the group dead-letters. 2 resume: the producer may skip sequences that the partition has not seen. 4 converted: the run comes from a compressed batch within max_message_bytes, and its messages may have up to 4 MiB. 8 transactional: the run belongs to its producer's open transaction. 16 emitted: a handler of the topic waits for the run, which may exceed max_backlog; only with the feature tagged-fields. 32 redrive for all, from metadata level 7: the ticket of each frame is 2^60 plus that hash of a queue, which must exist and whose filter must match"},
		FieldSpec{"handle", 5, 4, "from OPEN"},
		FieldSpec{"sequence", 9, 8, "of the run; repeated when it is refused"},
		keySizeField, payloadSizeField,
		FieldSpec{"runBytes", 25, 4, "bytes of DATA frames that follow"}),
		"DATA frames, appended whole or not at all"},
	{MagicAck, "ACK", ToClient, 1, fields(
		FieldSpec{"level", 1, 1, "level reached"},
		FieldSpec{"status", 2, 2, "0 = success, otherwise the payload is an Error"},
		FieldSpec{"flags", 4, 1, "1 the run was scheduled, 2 its records were already stored, 4 another ACK of the run follows, 8 its IDs belong to other messages, 16 those were cancelled, 32 the earlier messages are in another partition"},
		FieldSpec{"handle", 5, 4, "of the run; FIFO per handle: a run's answer ends with the first ACK that has no flag 4"},
		FieldSpec{"offset", 9, 8, "assigned base offset; for a scheduled run, the ticket of its first frame, with consecutive tickets for the rest; for a refused run, its sequence"},
		keySizeField, payloadSizeField,
		FieldSpec{"records", 25, 4, "records acknowledged: the whole run, or its next part"}),
		"nothing, the Error, or with flag 32 the position"},
	{MagicDeliver, "DELIVER", ToClient, 1, fields(
		FieldSpec{"subscription", 1, 4, "from SUBSCRIBE, QUEUE_SUBSCRIBE or POOL_SUBSCRIBE"},
		FieldSpec{"flags", 5, 2, "1 end of log, 2 subscription done, 4 leases, 8 gaps, 16 status"},
		FieldSpec{"epoch", 7, 2, "low bits of the partition's epoch"},
		FieldSpec{"watermark", 9, 8, "end of the partition for this subscription: its stable offset or its visible end"},
		keySizeField, payloadSizeField,
		FieldSpec{"runBytes", 25, 4, "bytes of DATA frames that follow"}),
		"the lease table of a queue's run, then whole DATA frames; or a PoolStatus"},
	{MagicCredit, "CREDIT", ToBroker, 1, fields(
		FieldSpec{"subscription", 1, 4, "from SUBSCRIBE, QUEUE_SUBSCRIBE or POOL_SUBSCRIBE"},
		FieldSpec{"flags", 5, 4, "0, except for POOL_SUBSCRIBE: see credit flags"},
		FieldSpec{"offset", 9, 8, "0"},
		keySizeField, payloadSizeField,
		FieldSpec{"credit", 25, 4, "credit added: bytes for a stream, messages for a queue"}),
		"nothing"},
	{MagicGoAway, "GOAWAY", ToClient, 1, fields(
		FieldSpec{"status", 1, 2, "why"},
		FieldSpec{"reserved", 3, 2, "0"},
		FieldSpec{"drainMillis", 5, 4, "how long the connection stays open"},
		FieldSpec{"last", 9, 8, "sequence of the last run that will be answered"},
		keySizeField, payloadSizeField,
		FieldSpec{"reserved2", 25, 4, "0"}),
		"an Error with details, or nothing"},
	{MagicPing, "PING", BothWays, 1, pingFields(), "nothing"},
	{MagicPong, "PONG", BothWays, 1, pingFields(), "nothing"},
	{MagicPeer, "PEER", Peers, 0, fields(
		FieldSpec{"reserved", 1, 16, "defined with clustering"},
		keySizeField, payloadSizeField,
		FieldSpec{"runBytes", 25, 4, "bytes of DATA frames that follow"}), "DATA frames"},
}

func pingFields() []FieldSpec {
	return fields(
		FieldSpec{"clock", 1, 8, "sender's clock; PONG repeats it"},
		FieldSpec{"correlation", 9, 8, "PONG repeats it"},
		keySizeField, payloadSizeField,
		FieldSpec{"reserved", 25, 4, "0"})
}

// Spec returns the class's row, or nil for an unknown magic byte.
func (m Magic) Spec() *ClassSpec {
	for i := range Classes {
		if Classes[i].Magic == m {
			return &Classes[i]
		}
	}
	return nil
}

// String names the class.
func (m Magic) String() string {
	if s := m.Spec(); s != nil {
		return s.Name
	}
	return fmt.Sprintf("magic 0x%02x", uint8(m))
}

// Bounds are the largest frames that a reader accepts. Zero means the default.
type Bounds struct {
	Control uint64 // bytes of every class but DATA; default MaxControlFrame
	Data    uint64 // bytes of a DATA frame; default MaxDataFrame
}

// Size returns the size of the frame that starts at b, or 0 and no error if b ends inside the header. It reads only
// the header, so call it before allocating a buffer. An unknown class is refused from its first byte.
//
// Errors: Unsupported (an unknown class that may not be skipped), TooLarge, BadFrame. Framing is lost after any of
// them: respond and close the connection.
func (l Bounds) Size(b []byte) (int, error) {
	if len(b) == 0 {
		return 0, nil
	}
	switch m := Magic(b[0]); m {
	case MagicData:
		limit := l.Data
		if limit == 0 {
			limit = MaxDataFrame
		}
		return SizeStored(b, limit)
	case MagicRequest, MagicResponse, MagicProduce, MagicAck, MagicDeliver, MagicCredit, MagicGoAway:
	default:
		if !m.Skippable() {
			return 0, &Error{Code: Unsupported, Detail: fmt.Sprintf("unknown frame class, magic 0x%02x", uint8(m))}
		}
	}
	if len(b) < HeaderSize {
		return 0, nil
	}
	h := HeaderOf(b)
	limit := l.Control
	if limit == 0 {
		limit = MaxControlFrame
	}
	if n := h.FrameSize(); n > limit {
		return 0, &Error{Code: TooLarge, Detail: h.Magic().String() + " frame", Actual: n, Limit: limit, Setting: "control_frame"}
	}
	return int(h.FrameSize()), nil
}
