package protocol

import (
	"fmt"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/internal/lz4"
)

// The body of an LZ4 frame, whose codec is 1 like that of the other compressed layouts:
//
//	size u32 | one LZ4 block of size bytes of records
const (
	LayoutLZ4       Layout = 5 // plain records
	LayoutLZ4Sparse Layout = 6 // sparse records; written by compaction only

	// MaxLZ4Run bounds the records in the LZ4 frames of a run, in bytes. MaxDecompressed applies instead if the run has
	// message IDs, delays, DEFLATE frames or more than MaxRecords records.
	MaxLZ4Run = 64 << 20

	// FeatureLZ4 in HELLO means that the client reads LZ4 frames. The broker decompresses them for other clients. A
	// broker that accepts them repeats the bit.
	FeatureLZ4 uint64 = 1 << 45

	// SettingCompression selects whether a topic's batches are stored as LZ4. Its value is a Compression.
	SettingCompression SettingID = 28
)

// Bits of the items field of OPEN's response, for a client that announced FeatureLZ4.
const (
	OpenedKeepsLZ4 uint32 = 4 // LZ4 frames are stored as they are sent
	OpenedLZ4      uint32 = 8 // producers should send LZ4 frames, regardless of OpenedCompress

	// OpenedMaxBacklog says that the topic has max_backlog, so its producers can be slowed at any time. Only a client
	// with FeatureLZ4 is told.
	OpenedMaxBacklog uint32 = 16
)

// Compression is the value of SettingCompression.
type Compression uint8

// The values of SettingCompression.
const (
	CompressionProducer Compression = iota // each producer decides
	CompressionNone                        // LZ4 frames are stored decompressed
	CompressionLZ4                         // producers are asked for LZ4 frames
)

// String returns the name that the setting takes.
func (c Compression) String() string {
	return enumName(c, "compression", []string{CompressionProducer: "producer", CompressionNone: "none", CompressionLZ4: "lz4"})
}

// BlockFunc compresses or decompresses one LZ4 block from src into dst, and returns the size of the result. It returns
// 0 or an error if dst is too short. A nil BlockFunc stands for this module's codec.
type BlockFunc func(src, dst []byte) (int, error)

// LZ4 reports whether f has one of the two LZ4 layouts.
func (f Frame) LZ4() bool {
	format := f[HeaderSize+int(f.Header().KeySize())]
	return format == codecBuiltIn<<4|uint8(LayoutLZ4) || format == codecBuiltIn<<4|uint8(LayoutLZ4Sparse)
}

// AppendLZ4 is AppendCompressed for the LZ4 layouts. It allocates nothing if dst has room for len(f) more bytes.
func AppendLZ4(dst []byte, f Frame, compress BlockFunc) (out []byte, ok bool) {
	p, ok := compressedPrelude(f, LayoutLZ4, LayoutLZ4Sparse)
	if !ok {
		return dst, false
	}
	if compress == nil {
		compress = lz4.Encode
	}
	out = appendCompressedHead(slices.Grow(dst, len(f)), p, f)
	// The result must be at least one byte smaller than f, so compress gets no more room than that.
	limit := len(dst) + len(f) - TailSize - 1
	n, err := compress(f.Body(), out[len(out):limit:limit])
	if n == 0 || err != nil {
		return out[:len(dst)], false
	}
	return finishAs(out[:len(out)+n], len(dst), f), true
}

// AppendAsOpened compresses f as the items field of OPEN's response asks, with AppendLZ4 or AppendCompressed. It returns
// dst and false if f is to be sent as it is.
func AppendAsOpened(dst []byte, f Frame, items uint32) (out []byte, ok bool) {
	switch {
	case items&OpenedLZ4 != 0:
		return AppendLZ4(dst, f, nil)
	case items&OpenedCompress != 0:
		return AppendCompressed(dst, f)
	}
	return dst, false
}

// appendLZ4Records appends the records of the LZ4 frame f to dst, and leaves room for a tail.
func appendLZ4Records(dst []byte, f Frame, decompress BlockFunc) ([]byte, error) {
	size, err := declaredSize(f)
	if err != nil {
		return nil, err
	}
	block := f.Body()[sizePrefix:]
	if size/lz4.MaxRatio > len(block) { // before any memory is taken
		return nil, badBlock(size)
	}
	if decompress == nil {
		decompress = lz4.Decode
	}
	end := len(dst) + size
	out := slices.Grow(dst, size+TailSize)[:end]
	if n, err := decompress(block, out[len(dst):end:end]); n != size || err != nil {
		return nil, badBlock(size)
	}
	return out, nil
}

func badBlock(size int) error {
	return &Error{Code: BadFrame, Detail: fmt.Sprintf("compressed records are not a valid LZ4 block of the declared %d bytes", size)}
}

// checkBuffers hold the records of one frame each, and only while checkLZ4 runs.
var checkBuffers = sync.Pool{New: func() any { return new([]byte) }}

// checkLZ4 is checkRecords for an LZ4 frame. As in Kafka, a batch that is within maxMessage after compression may hold
// larger records.
func checkLZ4(f Frame, maxMessage uint32) error {
	buffer := checkBuffers.Get().(*[]byte)
	defer checkBuffers.Put(buffer)
	records, err := appendLZ4Records((*buffer)[:0], f, nil)
	if err != nil {
		return err
	}
	*buffer = records
	if uint32(len(f.Body())) <= maxMessage {
		maxMessage = MaxDecompressed
	}
	return checkRecords(records, f.Header().RecordCount(), maxMessage)
}

// checkExpansion refuses a run whose compressed frames, as counted so far, expand to too many bytes, since a small
// request could otherwise take much memory. A run with only LZ4 frames may expand further, up to MaxLZ4Run. That does
// not apply if it has delays, message IDs or very many records, because the broker then rebuilds its frames or tracks
// each record.
func (r *Run) checkExpansion() error {
	limit, name := uint32(MaxDecompressed), "decompressed"
	if r.LZ4 == r.Decompressed && r.Records <= MaxRecords && r.Flags&FlagDeliverAt == 0 && !Frame(r.Bytes).HasIDs() {
		limit, name = MaxLZ4Run, "lz4_run"
	}
	if r.Decompressed > limit {
		return &Error{Code: TooLarge, Detail: "compressed records of one run", Actual: uint64(r.Decompressed), Limit: uint64(limit), Setting: name}
	}
	return nil
}
