package txn

import (
	"iter"
	"maps"
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// Part is part of a transaction, whose source is the topic in the key; docs/reference/protocol.md has the layout
// of the whole. Parts are sent in order, and the response to the last one is the outcome.
//
//wire:message name=TransactPart,label=TRANSACT
type Part struct {
	Total    uint32 // bytes of the whole transaction, at most 4 MiB
	Position uint32 // of this part in it; 0 begins a transaction
	Data     []byte
}

// partBytes leaves room in a control frame for the header and the longest topic name.
const partBytes = protocol.MaxControlBody

// Parts splits an encoded Request.
func Parts(request []byte) iter.Seq[*Part] {
	return func(yield func(*Part) bool) {
		for at := 0; at < len(request); at += partBytes {
			if !yield(&Part{Total: uint32(len(request)), Position: uint32(at), Data: request[at:min(at+partBytes, len(request))]}) {
				return
			}
		}
	}
}

// Last reports whether the part completes its Request.
func (m *Part) Last() bool { return uint64(m.Position)+uint64(len(m.Data)) == uint64(m.Total) }

// Request is a transaction as a client sends it.
//
//	session u64 | sequence u64 | topicID u64 | partition u32 | name str |
//	consumer u64 | count u32 | count × ( lease u64 | base u64 | records u32 ) | epoch u32 | from u64 | to u64 |
//	count u32 | count × ( topic str | partition u32 | size u32 | frames ) | optional trailer
type Request struct {
	// A session sends one transaction at a time, with rising sequences, and repeats it under the same sequence.
	// Session 0 is for a request that is never repeated.
	Session, Sequence uint64

	TopicID   uint64 // the id that the source topic must have; 0 = any
	Partition uint32 // the source

	Input   Input
	Outputs []Output
	Flow    []byte // the flow.Ending of the one job that Input acks; nil = an ordinary transaction

	// Emitted limits the messages for the source's topic as those of rpc.RunEmitted are limited. It excludes Flow.
	Emitted bool
}

// Input is what a transaction settles in its source: messages of a queue, or a range that a group has read.
type Input struct {
	Name string // of the subscription or group; empty = nothing is settled

	Consumer uint64
	Acks     []protocol.SettleItem // ascending; empty for a group

	Epoch    uint32 // the owner epoch
	From, To uint64 // To is committed, unless an offset after From already is
}

// Target is a partition that receives messages.
//
//wire:part unlisted
type Target struct {
	Topic     string
	ID        uint64 // of the topic; set by the source's leader
	Partition uint32
}

// Output is the messages of a transaction for one target. Their frames have producer fields that are all zero, which
// PRODUCE refuses, so a log shows which frames were relayed.
type Output struct {
	Target Target
	Frames []byte
}

// size returns an upper bound of the encoded request's length, to check the limits before encoding and to size the
// buffer. The numbers are the fixed bytes of the request, of an ack, of an output and of the trailer.
func (m *Request) size() int {
	in := &m.Input
	size := 66 + len(in.Name) + 20*len(in.Acks)
	for i := range m.Outputs {
		size += 10 + len(m.Outputs[i].Target.Topic) + len(m.Outputs[i].Frames)
	}
	if m.Flow != nil {
		size += 5 + len(m.Flow)
	}
	if m.Emitted {
		size++
	}
	return size
}

// CheckLimits refuses a request that is too large.
func CheckLimits(m *Request) error {
	return m.Input.checkLimits(len(m.Outputs), m.size(), m.Flow != nil)
}

// Encode returns the request's bytes.
//
// Errors: TooLarge.
func (m *Request) Encode() ([]byte, error) {
	in := &m.Input
	if err := CheckLimits(m); err != nil {
		return nil, err
	}
	dst := AppendU32(AppendU64(make([]byte, 0, m.size()), m.Session, m.Sequence, m.TopicID), m.Partition)
	dst = AppendU32(AppendU64(protocol.AppendStr(dst, in.Name), in.Consumer), uint32(len(in.Acks)))
	for i := range in.Acks {
		dst = AppendU32(AppendU64(dst, in.Acks[i].Lease, in.Acks[i].Base), in.Acks[i].Records)
	}
	dst = AppendU32(AppendU64(AppendU32(dst, in.Epoch), in.From, in.To), uint32(len(m.Outputs)))
	for i := range m.Outputs {
		s := &m.Outputs[i]
		dst = appendBytes(AppendU32(protocol.AppendStr(dst, s.Target.Topic), s.Target.Partition), s.Frames)
	}
	// A request ends with either this tag or the trailer of a flow.
	if m.Emitted {
		return append(dst, emittedTag), nil
	}
	return appendFlow(dst, m.Flow), nil
}

// CheckSize refuses a Request of more than MaxBytes.
func CheckSize(size int) error {
	if size > MaxBytes {
		return tooLarge("bytes of a transaction", size, MaxBytes, "transaction")
	}
	return nil
}

// Precheck refuses a transaction of n messages and size bytes that cannot succeed, however its messages are routed.
// Callers use it before they look up the topics, which can create them. target returns where a message goes, and
// whether it names the partition. For the limit on targets it counts the fewest possible: each named partition, and one
// for each topic without any.
func Precheck(in *Input, n, size int, target func(i int) (to Target, named bool)) error {
	topics, partitions := map[string]bool{}, map[Target]bool{} // topics: whether a message names one of its partitions
	for i := range n {
		to, named := target(i)
		if err := protocol.ValidClientTopic(to.Topic); err != nil {
			return err
		}
		// Fewer messages cannot exceed the limit on targets, so they need no counting.
		if n > MaxTargets {
			topics[to.Topic] = topics[to.Topic] || named
			if named {
				partitions[to] = true
			}
		}
	}
	maps.DeleteFunc(topics, func(_ string, named bool) bool { return named })
	return in.checkLimits(len(topics)+len(partitions), size, false)
}

// checkLimits refuses a transaction with too many targets or acks, or too many bytes. flow is true for one that ends a
// job with a result or steps.
func (in *Input) checkLimits(targets, size int, flow bool) error {
	switch {
	case targets > MaxTargets:
		return tooLarge("target partitions of a transaction", targets, MaxTargets, "transaction_targets")
	case len(in.Acks) > MaxAcks:
		return tooLarge("ranges of messages that a transaction acks", len(in.Acks), MaxAcks, "transaction_acks")
	}
	return checkSizeOf(flow, size)
}

// Decode reads and validates a request for the source topic, except for the content of its frames. It returns the
// number of messages. The outputs alias src.
//
// Errors: BadRequest, BadName, BadFrame, TooLarge.
func (m *Request) Decode(source string, src []byte) (records uint64, err error) {
	r := protocol.FieldsOf(src)
	*m = readHead(&r)
	in := &m.Input
	// One item more than the limit is read, so that checkLimits refuses the request without all of it being decoded.
	for range min(r.Count(math.MaxInt32, 20), MaxAcks+1) {
		in.Acks = append(in.Acks, protocol.SettleItem{Verb: protocol.SettleAck, Lease: r.U64(), Base: r.U64(), Records: r.U32()})
	}
	// After too many acks the rest cannot be located, so it is not read.
	if len(in.Acks) <= MaxAcks {
		in.Epoch, in.From, in.To = r.U32(), r.U64(), r.U64()
		for range min(r.Count(math.MaxInt32, 10), MaxTargets+1) {
			m.Outputs = append(m.Outputs, Output{Target{Topic: r.Str(), Partition: r.U32()}, readBytes(&r)})
		}
	}
	if m.Emitted = takeTag(&r, emittedTag); !m.Emitted {
		m.Flow = readFlow(&r)
	}
	// Validate what was read.
	if err := m.Input.checkLimits(len(m.Outputs), len(src), m.Flow != nil); err != nil {
		return 0, err
	}
	if err := r.Done("transaction"); err != nil {
		return 0, err
	}
	if err := in.check(); err != nil {
		return 0, err
	}
	if m.Flow != nil && (len(in.Acks) != 1 || in.Acks[0].Records != 1) {
		return 0, badRequest("a large result, successors or a batch end exactly one job")
	}
	// An empty name means that the transaction has no input.
	if in.Name == "" && (len(m.Outputs) == 0 || m.Outputs[0].Target != Target{Topic: source, Partition: m.Partition}) {
		return 0, badRequest("the source of a transaction without input must be its first target")
	}
	seen := make(map[Target]bool, len(m.Outputs))
	for i := range m.Outputs {
		s := &m.Outputs[i]
		if seen[s.Target] {
			return 0, badRequest("a transaction names partition %d of topic %.200q twice", s.Target.Partition, s.Target.Topic)
		}
		seen[s.Target] = true
		n, err := s.check()
		if err != nil {
			return 0, err
		}
		records += n
	}
	return records, nil
}

// readHead reads the fields before the acks.
func readHead(r *protocol.Fields) Request {
	return Request{Session: r.U64(), Sequence: r.U64(), TopicID: r.U64(), Partition: r.U32(), Input: Input{Name: r.Str(), Consumer: r.U64()}}
}

// AckedQueue reads from the start of a request the name of the queue whose jobs it acks. It is empty if there is none.
func AckedQueue(start []byte) string {
	r := protocol.FieldsOf(start)
	head := readHead(&r)
	if acks := r.U32(); acks == 0 {
		return ""
	}
	return head.Input.Name
}

// TargetTopics returns the topic of each output.
func TargetTopics(outputs []Output) []string {
	topics := make([]string, len(outputs))
	for i := range outputs {
		topics[i] = outputs[i].Target.Topic
	}
	return topics
}

// check validates what a transaction consumes: nothing, the acks of a queue, or a range of a group's offsets under an
// owner epoch.
func (in *Input) check() error {
	switch {
	case in.Name == "" && (len(in.Acks) > 0 || in.Epoch != 0):
		return badRequest("the input of a transaction names no queue or group")
	case in.Name == "":
		return nil
	case (len(in.Acks) > 0) == (in.Epoch != 0):
		return badRequest("the input of a transaction needs either acks or an owner epoch")
	case in.Epoch != 0 && in.To <= in.From:
		return badRequest("a transaction must advance its group, but commits %d after reading from %d", in.To, in.From)
	}
	end := uint64(0)
	for _, a := range in.Acks {
		if a.Base < end || a.Base+uint64(a.Records) <= a.Base {
			return badRequest("the acks of a transaction must be ascending, disjoint and not empty")
		}
		end = a.Base + uint64(a.Records)
	}
	return protocol.ValidGroup(in.Name)
}

// check validates the output's topic name and the sizes of its frames, and returns the number of its messages, which
// must not be 0. Verify checks the frames' content later.
func (s *Output) check() (records uint64, err error) {
	if err := protocol.ValidClientTopic(s.Target.Topic); err != nil {
		return 0, err
	}
	for b := s.Frames; len(b) > 0 || records == 0; {
		n, err := protocol.SizeStored(b, MaxBytes)
		if err != nil {
			return 0, err
		}
		if n == 0 || n > len(b) {
			return 0, &protocol.Error{Code: protocol.BadFrame, Detail: "the frames for topic " + s.Target.Topic + " are incomplete"}
		}
		records, b = records+uint64(protocol.HeaderOf(b).RecordCount()), b[n:]
	}
	return records, nil
}

// Verify checks the frames of an output as PRODUCE checks a run, and that they can be relayed.
func Verify(frames []byte, maxMessage uint32) (protocol.Run, error) {
	allZero := func(f protocol.Frame) bool { return Unnumbered(f) && f.Prelude().FirstSequence == 0 }
	return verify(frames, maxMessage, allZero)
}

// verify checks the message frames of a transaction by the rules of a publish, or of a redrive if they are addressed to
// a queue. They must not be compressed, and validProducer must accept the producer fields of each.
func verify(frames []byte, maxMessage uint32, validProducer func(protocol.Frame) bool) (protocol.Run, error) {
	check := protocol.CheckRun
	if Addressed(frames) {
		check = protocol.CheckRedriveRun
		if RedrivenForAll(frames) {
			check = protocol.CheckRedriveAllRun
		}
	}
	run, err := check(frames, maxMessage)
	if run.Decompressed != 0 { // the target's setting could change after the decision
		return run, &protocol.Error{Code: protocol.Unsupported, Detail: "the frames of a transaction cannot be compressed"}
	}
	for b := run.Bytes; len(b) > 0; {
		var f protocol.Frame
		if f, b = CutFrame(b); !validProducer(f) {
			return run, badRequest("the frames of a transaction need producer fields that are all zero, and cannot have message IDs")
		}
	}
	return run, err
}

// Unnumbered reports whether a frame has producer fields without a producer, as the frames of an output do. The
// sequence number is zero too, until flow.Address sets it.
func Unnumbered(f protocol.Frame) bool {
	id, epoch, _, ok := f.Producer()
	return ok && id == 0 && epoch == 0
}
