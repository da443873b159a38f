package protocol

import (
	"bufio"
	"bytes"
	"compress/flate"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// The body of a compressed frame:
//
//	size u32 | one raw DEFLATE stream (RFC 1951) of size bytes of records
//
// Its layout, not its codec, identifies such a frame: every codec of the other layouts belongs to applications. The
// codec is 1, so that a reader that does not know the layout reports the frame instead of skipping it.
const (
	LayoutCompressed       Layout = 3 // plain records, compressed
	LayoutCompressedSparse Layout = 4 // sparse records, compressed; written by compaction only

	// MaxDecompressed bounds the records of one compressed frame, and of all compressed frames of a run, in bytes.
	// See MaxLZ4Run for the exception.
	MaxDecompressed = MaxRun

	// FeatureCompress in HELLO: the client reads DEFLATE frames. A broker that accepts them repeats the bit.
	FeatureCompress uint64 = 1 << 13

	// SettingCompress makes the producers of a topic compress their batches.
	SettingCompress SettingID = 22

	// OpenedCompress is a bit of the items field of OPEN's response: the topic has SettingCompress. Only a client
	// that announced FeatureCompress gets it.
	OpenedCompress uint32 = 1

	codecBuiltIn  = 1
	sizePrefix    = 4   // bytes
	minCompressed = 256 // bytes of records; fewer rarely shrink

	// maxSparseDecompressed leaves room for the offset that compaction adds to each record.
	maxSparseDecompressed = MaxDecompressed + MaxDecompressed/recordPrefix*sparsePrefix
)

// Compressed reports whether f has a layout that AppendDecompressed converts: DEFLATE, LZ4, or Kafka's with any codec or
// none. It is false for the codecs of applications.
func (f Frame) Compressed() bool {
	format := f[HeaderSize+int(f.Header().KeySize())]
	return format >= codecBuiltIn<<4|uint8(LayoutCompressed) && format <= codecBuiltIn<<4|uint8(LayoutKafka)
}

// DecompressedSize is the length of what AppendDecompressed makes of f, without decompressing it. It reads only the
// header, the prelude and the four bytes after it. A Kafka frame may be longer than its plain form.
func (f Frame) DecompressedSize() int {
	size := int(f.Header().FrameSize())
	if !f.Compressed() {
		return size
	}
	at := HeaderSize + int(f.Header().KeySize())
	if at += preludeSize(f[at+1]); at+sizePrefix > min(len(f), size-TailSize) {
		return size
	}
	return at + int(min(binary.BigEndian.Uint32(f[at:]), maxSparseDecompressed)) + TailSize
}

// AppendCompressed appends to dst the DEFLATE form of f, with the same prelude fields and stamp. It returns dst
// and false if f is to be used as it is: it is not a frame of plain or sparse records, is very small, exceeds
// MaxDecompressed, or does not shrink.
//
// Bounds: a compressor of about 1 MiB is borrowed from a pool during the call.
func AppendCompressed(dst []byte, f Frame) (out []byte, ok bool) {
	p, ok := compressedPrelude(f, LayoutCompressed, LayoutCompressedSparse)
	if !ok {
		return dst, false
	}
	out = deflate(appendCompressedHead(dst, p, f), f.Body())
	if len(out)-len(dst)+TailSize >= len(f) {
		return out[:len(dst)], false
	}
	return finishAs(out, len(dst), f), true
}

// compressedPrelude decides whether the frame f may be compressed, and returns the prelude of its compressed form.
// plain and sparse are the codec's layouts for a frame that has all of its records and for one that compaction has
// thinned out. Only uncompressed messages without a frame key qualify, and only if they are large enough to shrink and
// small enough for a reader to decompress.
func compressedPrelude(f Frame, plain, sparse Layout) (p Prelude, ok bool) {
	p, size, limit := f.Prelude(), len(f.Body()), MaxDecompressed
	switch p.Layout {
	case LayoutPlain:
		p.Layout = plain
	case LayoutSparse:
		p.Layout, limit = sparse, maxSparseDecompressed
	default:
		return p, false
	}
	ok = p.Opcode == 0 && p.Codec == 0 && f.Header().KeySize() == 0 && size >= minCompressed && size <= limit
	p.Codec = codecBuiltIn
	return p, ok
}

// appendCompressedHead starts the compressed form of the frame f: it appends an empty header, which finishAs fills in
// later, the prelude p, and the size of the records before compression. The caller appends the compressed bytes.
func appendCompressedHead(dst []byte, p Prelude, f Frame) []byte {
	var head Header
	return appendU32(p.AppendTo(append(dst, head[:]...)), uint32(len(f.Body())))
}

// AppendLike appends the plain or sparse frame f to dst, compressed like original if that makes it smaller. LZ4
// stands for every codec of a Kafka frame.
func AppendLike(dst []byte, f, original Frame) []byte {
	compressed := false
	batch := kafkabatch.Batch(original.KafkaBatch())
	switch {
	case batch != nil && batch.Codec() == kafkabatch.None:
	case original.LZ4(), original.Kafka():
		dst, compressed = AppendLZ4(dst, f, nil)
	case original.Compressed():
		dst, compressed = AppendCompressed(dst, f)
	}
	if compressed {
		return dst
	}
	return append(dst, f...)
}

// AppendDecompressed appends to dst the plain or sparse frame that the compressed frame f holds, with the same prelude
// fields and stamp. Any other frame is appended as it is. CheckStored must have accepted f.
//
// Bounds: 4 MiB of records, or 6 MiB in a compacted frame. Errors: BadFrame, TooLarge; dst is unchanged then.
func AppendDecompressed(dst []byte, f Frame) ([]byte, error) {
	return AppendDecompressedWith(dst, f, nil)
}

// AppendDecompressedWith is AppendDecompressed with the caller's decoder for the block of an LZ4 frame.
func AppendDecompressedWith(dst []byte, f Frame, decompress BlockFunc) ([]byte, error) {
	out, err := AppendDecompressedUnsealed(dst, f, decompress)
	if err == nil && f.Compressed() {
		Frame(out[len(dst):]).Seal()
	}
	return out, err
}

// AppendDecompressedUnsealed is AppendDecompressedWith without a valid checksum, for a caller that only reads the records.
func AppendDecompressedUnsealed(dst []byte, f Frame, decompress BlockFunc) ([]byte, error) {
	if !f.Compressed() {
		return append(dst, f...), nil
	}
	p := f.Prelude()
	p.Layout, p.Codec = p.Layout.decompressed(), 0
	var head Header
	out, err := appendRecordsOf(p.AppendTo(append(dst, head[:]...)), f, decompress)
	if err != nil {
		return dst, err
	}
	return encloseAs(out, len(dst), f), nil
}

// decompressed is the layout of the records inside a compressed layout.
func (l Layout) decompressed() Layout {
	if l == LayoutCompressedSparse || l == LayoutLZ4Sparse {
		return LayoutSparse
	}
	return LayoutPlain
}

// finishAs completes a frame that was converted from f, for example by compression, and that begins at buf[start]. The
// new frame gets the record count of f and its place in the log (offset, time, index and term), so that it can stand in
// for f.
func finishAs(buf []byte, start int, f Frame) []byte {
	buf = encloseAs(buf, start, f)
	Frame(buf[start:]).Seal()
	return buf
}

// encloseAs is finishAs without a valid checksum.
func encloseAs(buf []byte, start int, f Frame) []byte {
	buf = slices.Grow(buf, TailSize)
	made := enclose(buf[start:], 0, f.Header().RecordCount())
	restamp(made, f)
	return buf[:start+len(made)]
}

// deflater is a compressor that appends to out.
type deflater struct {
	w   *flate.Writer
	out []byte
}

func (d *deflater) Write(b []byte) (int, error) {
	d.out = append(d.out, b...)
	return len(b), nil
}

var deflaters = sync.Pool{New: func() any {
	d := new(deflater)
	d.w, _ = flate.NewWriter(d, flate.BestSpeed) // fails only for an unknown level
	return d
}}

// deflate appends the DEFLATE stream of b to dst.
func deflate(dst, b []byte) []byte {
	d := deflaters.Get().(*deflater)
	d.out = dst
	d.w.Reset(d)
	_, _ = d.w.Write(b) // deflater.Write never fails
	_ = d.w.Close()     // likewise
	dst, d.out = d.out, nil
	deflaters.Put(d)
	return dst
}

// inflater reads the stream of one compressed frame.
type inflater struct {
	src    bytes.Reader // an io.ByteReader, so flate reads nothing after the end of the stream
	stream io.Reader
	limit  io.LimitedReader // of stream, to the declared size
	window *bufio.Reader    // of limit; nil until checkCompressed needs it
	spare  [1]byte
}

var inflaters = sync.Pool{New: func() any {
	z := new(inflater)
	z.stream = flate.NewReader(&z.src)
	return z
}}

// declaredSize returns the size that the compressed frame f declares for its decompressed records. Callers allocate
// that much, so a size above the protocol's limit is refused. A compacted frame has a higher limit, because each of its
// records also carries an offset.
func declaredSize(f Frame) (int, error) {
	body, limit := f.Body(), uint32(MaxDecompressed)
	if len(body) < sizePrefix || f.Header().KeySize() != 0 {
		return 0, &Error{Code: BadFrame, Detail: "compressed frame with a frame key or without a size"}
	}
	if Layout(f[HeaderSize]&0x0F).decompressed() == LayoutSparse {
		limit = maxSparseDecompressed
	}
	size := binary.BigEndian.Uint32(body)
	if size > limit {
		return 0, &Error{Code: TooLarge, Detail: "records of a compressed frame", Actual: uint64(size), Limit: uint64(limit), Setting: "decompressed"}
	}
	return int(size), nil
}

// openInflater takes a DEFLATE decoder from the pool, and points it at the records of the compressed frame f. Reading
// through its limit field stops at the size that the frame declares, however far the data would expand. The caller must
// call release.
func openInflater(f Frame) (*inflater, error) {
	size, err := declaredSize(f)
	if err != nil {
		return nil, err
	}
	z := inflaters.Get().(*inflater)
	z.src.Reset(f.Body()[sizePrefix:])
	_ = z.stream.(flate.Resetter).Reset(&z.src, nil) // never fails
	z.limit = io.LimitedReader{R: z.stream, N: int64(size)}
	return z, nil
}

// release returns the decoder to the pool. It first drops the reference to the frame, which the pool would otherwise
// keep in memory.
func (z *inflater) release() {
	z.src.Reset(nil)
	inflaters.Put(z)
}

// end is called after all declared bytes have been read, and checks that nothing follows: neither more decompressed
// data, nor bytes after the end of the DEFLATE stream. Either would mean that the frame's declared size is wrong or
// that it hides data.
func (z *inflater) end() error {
	switch n, err := io.ReadFull(z.stream, z.spare[:]); {
	case n > 0:
		return &Error{Code: BadFrame, Detail: "compressed records are longer than their declared size"}
	case !errors.Is(err, io.EOF):
		return badStream(err)
	case z.src.Len() > 0:
		return &Error{Code: BadFrame, Detail: fmt.Sprintf("%d bytes after the compressed records", z.src.Len())}
	}
	return nil
}

func badStream(err error) error {
	if errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) {
		return &Error{Code: BadFrame, Detail: "compressed records end early"}
	}
	return &Error{Code: BadFrame, Detail: "compressed records: " + err.Error()}
}

// appendRecordsOf appends the records of the compressed frame f to dst, and leaves room for a tail.
func appendRecordsOf(dst []byte, f Frame, decompress BlockFunc) ([]byte, error) {
	if f.LZ4() {
		return appendLZ4Records(dst, f, decompress)
	}
	if f.Kafka() {
		return appendKafkaRecords(dst, f)
	}
	z, err := openInflater(f)
	if err != nil {
		return nil, err
	}
	defer z.release()
	size := int(z.limit.N)
	out := slices.Grow(dst, size+TailSize)[:len(dst)+size]
	if _, err := io.ReadFull(&z.limit, out[len(dst):]); err != nil {
		return nil, badStream(err)
	}
	return out, z.end()
}

// checkCompressed is checkRecords for a DEFLATE frame. It reads the records through a window, so its memory does
// not depend on their size.
func checkCompressed(f Frame, maxMessage uint32) error {
	z, err := openInflater(f)
	if err != nil {
		return err
	}
	defer z.release()
	if z.window == nil {
		z.window = bufio.NewReaderSize(nil, MaxHeaders)
	}
	z.window.Reset(&z.limit)
	left, count := uint64(z.limit.N), f.Header().RecordCount()
	for i := range count {
		size, err := checkStreamedRecord(z.window, i, maxMessage)
		if err != nil {
			return err
		}
		left -= size
	}
	if left != 0 {
		return &Error{Code: BadFrame, Detail: fmt.Sprintf("%d declared bytes after the %d compressed records that the header counts", left, count)}
	}
	return z.end()
}

// checkStreamedRecord validates the next record of a frame while it is being decompressed, and returns the record's
// size. Only the lengths and the headers are examined, and the key and the value are skipped, so that no record needs
// to be in memory as a whole. i is the record's index, for errors, and maxMessage limits its key, headers and value
// together.
func checkStreamedRecord(r *bufio.Reader, i, maxMessage uint32) (size uint64, err error) {
	prefix, err := r.Peek(recordPrefix)
	if err != nil {
		return 0, badStream(err)
	}
	key, headers, value := binary.BigEndian.Uint16(prefix), binary.BigEndian.Uint16(prefix[2:]), binary.BigEndian.Uint32(prefix[4:])
	if key == NoKeyLen {
		key = 0
	}
	if value == TombstoneLen {
		value = 0
	}
	if size = uint64(key) + uint64(headers) + uint64(value); size > uint64(maxMessage) {
		return 0, &Error{Code: TooLarge, Detail: fmt.Sprintf("message %d of the frame", i), Actual: size, Limit: uint64(maxMessage), Setting: "max_message_bytes"}
	}
	if _, err := r.Discard(recordPrefix + int(key)); err != nil {
		return 0, badStream(err)
	}
	pairs, err := r.Peek(int(headers))
	if err != nil {
		return 0, badStream(err)
	}
	if !Headers(pairs).valid() {
		return 0, &Error{Code: BadFrame, Detail: fmt.Sprintf("headers of record %d", i)}
	}
	// The bound keeps the sum within an int. A longer value still fails, because the stream ends before it.
	if _, err := r.Discard(int(headers) + int(min(value, MaxDecompressed+1))); err != nil {
		return 0, badStream(err)
	}
	return recordPrefix + size, nil
}

// decompress makes the iterator walk the records of the compressed frame f, in memory of their own.
func (it *RecordIter) decompress(f Frame) {
	var err error
	it.b, err = appendRecordsOf(nil, f, nil)
	it.left, it.layout, it.bad = it.count, it.layout.decompressed(), err != nil
}

// appendSparseCompressed applies key compaction to a compressed frame: it decompresses the frame, keeps the records
// that keep accepts (see AppendSparse), and compresses the rest again if that makes it smaller. n is the number of
// remaining records.
func appendSparseCompressed(dst []byte, f Frame, keep func(*Record) bool) (out []byte, n int, err error) {
	plain, err := AppendDecompressed(nil, f)
	if err != nil {
		return dst, 0, err
	}
	sparse, n, err := AppendSparse(nil, plain, keep)
	if err != nil {
		return dst, 0, err
	}
	return AppendLike(dst, sparse, f), n, nil
}
