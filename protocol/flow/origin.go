package flow

import (
	"bytes"
	"cmp"
	"fmt"
	"strconv"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// HeaderOrigin has the Origin of a step. The broker writes it. As a header, it stays with the step through delays, other
// topics, dead letters and redrives.
const HeaderOrigin = "x-flow-origin"

// Precision says how well an Origin knows when its first job was published. The numbers are stored.
type Precision uint8

// The precisions.
const (
	Exact     Precision = 0
	IndexOnly Precision = 1 // At is too late: it is when the delay of the first job ended
	Redriven  Precision = 2 // At and Index are too late: they are those of a redriven copy
)

// Origin is where and when a flow began. A job that is no step is its own first job.
type Origin struct {
	First     protocol.Address
	TopicID   uint64 // of the first job
	Index     uint64 // at which the first job entered its log; its ticket if it was delayed
	At        int64  // when it did, ns since 1970
	Precision Precision
	Depth     uint64 // how many jobs have led to this one
}

// IsStep reports whether another job has returned this one.
func (o Origin) IsStep() bool { return o.Depth > 0 }

// ID identifies a flow by its first job.
type ID struct {
	TopicID   uint64
	Partition uint32
	Offset    uint64
}

// ID returns what all jobs of the flow have in common.
func (o Origin) ID() ID { return ID{o.TopicID, o.First.Partition, o.First.Offset} }

// NewerThan reports whether the flow o is known to have begun after other. Within one partition the order of the log
// decides, and otherwise the clocks do. It is false if the value that would decide is known to be too late for o (see
// Precision).
func (o Origin) NewerThan(other Origin) bool {
	samePartition := o.TopicID == other.TopicID && o.First.Partition == other.First.Partition
	if !samePartition {
		return o.Precision == Exact && o.At > other.At
	}
	order := cmp.Or(cmp.Compare(o.Index, other.Index), cmp.Compare(o.First.Offset, other.First.Offset))
	return o.Precision != Redriven && order > 0
}

// originBase keeps the header short.
const originBase = 36

// header returns the value of HeaderOrigin. Readers ignore further fields.
//
//	address depth topicID index at precision
func (o Origin) header() []byte {
	text := []byte(o.First.String())
	for _, n := range [...]uint64{o.Depth, o.TopicID, o.Index, uint64(o.At), uint64(o.Precision)} {
		text = strconv.AppendUint(append(text, ' '), n, originBase)
	}
	return text
}

// OriginOf parses the header that says where a step's flow began. It returns false if there is none, or if it is
// malformed, which is possible because any producer can write the header.
func OriginOf(headers protocol.Headers) (Origin, bool) {
	text, has := headers.Get(HeaderOrigin)
	if !has {
		return Origin{}, false
	}
	word, text, _ := bytes.Cut(text, []byte(" "))
	first, err := protocol.ParseAddress(string(word))
	// next parses the following word as a number of that many bits, and keeps the first error.
	next := func(bits int) uint64 {
		word, text, _ = bytes.Cut(text, []byte(" "))
		n, invalid := strconv.ParseUint(string(word), originBase, bits)
		err = cmp.Or(err, invalid)
		return n
	}
	o := Origin{First: first, Depth: next(63), TopicID: next(64), Index: next(64), At: int64(next(63)), Precision: Precision(next(8))}
	if err != nil || !o.IsStep() {
		return Origin{}, false
	}
	return o, true
}

// WithOrigin returns verified frames in which each message has o as its only HeaderOrigin. Only plain frames are changed.
// A message whose headers leave no room for it gets none.
//
// Errors: TooLarge.
func WithOrigin(frames []byte, o Origin) ([]byte, error) { return replaceOrigin(frames, o.header()) }

// WithoutOrigin returns verified frames with HeaderOrigin removed from their messages. Frames that are compressed or
// not in the plain layout stay as they are. If the header's name occurs nowhere, the frames are returned without being
// rebuilt.
func WithoutOrigin(frames []byte) ([]byte, error) {
	if !bytes.Contains(frames, []byte(HeaderOrigin)) {
		return frames, nil
	}
	return replaceOrigin(frames, nil)
}

// replaceOrigin returns the frames with HeaderOrigin of each message set to value, or removed if value is nil. Frames
// that are compressed or not in the plain layout stay as they are, and a message whose headers have no room gets no
// origin.
func replaceOrigin(frames, value []byte) (stamped []byte, err error) {
	var batch protocol.Batch
	var headers protocol.Headers
	for f, rest := protocol.Frame(nil), frames; len(rest) > 0; {
		f, rest = txn.CutFrame(rest)
		batch.Reset()
		batch.Prelude = f.Prelude()
		if batch.Prelude.Layout != protocol.LayoutPlain || batch.Prelude.Codec != 0 {
			stamped = append(stamped, f...)
			continue
		}
		for it := protocol.Records(f); it.Next(); {
			headers = appendOtherHeaders(headers[:0], it.Record.Headers)
			if extended, err := headers.Append(HeaderOrigin, value); err == nil && value != nil {
				headers = extended
			}
			if err := batch.Add(it.Record.Key, it.Record.Value, headers); err != nil {
				return nil, Named(fmt.Sprintf("a step with the header %s", HeaderOrigin), err)
			}
		}
		stamped = append(stamped, batch.Seal()...)
	}
	return stamped, nil
}

// appendOtherHeaders appends the headers of src except HeaderOrigin, which a handler may have passed on from its job.
func appendOtherHeaders(dst, src protocol.Headers) protocol.Headers {
	for name, _, rest, ok := src.Next(); ok; name, _, rest, ok = src.Next() {
		if string(name) != HeaderOrigin {
			dst = append(dst, src[:len(src)-len(rest)]...)
		}
		src = rest
	}
	return dst
}
