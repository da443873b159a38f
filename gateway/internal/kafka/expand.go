package kafka

import (
	"bytes"
	"context"
	"errors"
	"io"
	"sync"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/snappy/xerial"
	"github.com/klauspost/compress/zstd"
	"github.com/pierrec/lz4/v4"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"

	"github.com/millrace-mq/millrace/protocol/kafkabatch"
)

// codec is the compression of a Kafka batch.
type codec = kafkabatch.Codec

const (
	codecNone   = kafkabatch.None
	codecGzip   = kafkabatch.Gzip
	codecSnappy = kafkabatch.Snappy
	codecLZ4    = kafkabatch.LZ4
	codecZstd   = kafkabatch.Zstd
)

// codecs has the decoders. Each fills the capacity of dst, or returns errNoRoom.
var codecs = [codecBits + 1]func(dst, src []byte) ([]byte, error){codecGzip: expandGzip, codecSnappy: expandSnappy, codecLZ4: expandLZ4, codecZstd: expandZstd}

var (
	errNoRoom = xerial.ErrDstTooSmall

	gzipReaders  = sync.Pool{New: func() any { return new(gzip.Reader) }}
	lz4Readers   = sync.Pool{New: func() any { return lz4.NewReader(nil) }}
	zstdDecoders sync.Pool
)

// expand decompresses the records of a batch into at most limit bytes, or returns errNoRoom. Not every codec states the
// size, so it starts again with more room when it has to.
func (x *exchange) expand(ctx context.Context, sent codec, src []byte, limit int) (*buffer, error) {
	decode := codecs[sent]
	if decode == nil {
		return nil, refuse(kerr.UnsupportedCompressionType, "compression type %d is not supported", sent)
	}
	for room := 8 * len(src); ; room *= 8 {
		// A small request can hold minutes of work, so the context is checked before each attempt.
		if err := ctx.Err(); err != nil {
			return nil, err
		}
		b, err := x.borrow(ctx, min(room, limit))
		if err != nil {
			return nil, err
		}
		room = min(cap(b.bytes), limit)
		// The semaphore limits how many decoders run at once, and so their memory.
		x.conn.server.converting <- struct{}{}
		expanded, err := decode(b.bytes[:0:room], src)
		<-x.conn.server.converting
		if err == nil && len(expanded) <= room {
			b.bytes = append(b.bytes, expanded...) // copies nothing if the decoder has used dst
			return b, nil
		}
		x.giveBack(b)
		if err != nil && !errors.Is(err, errNoRoom) {
			return nil, refuse(kerr.InvalidRecord, "decompressing the batch: %v", err)
		}
		if room == limit {
			return nil, errNoRoom
		}
	}
}

// checkRecordSizes refuses a decompressed record that is too large to be stored. That saves copying it to a frame, whose
// memory is outside the budget.
func checkRecordSizes(records kbin.Reader, limit int) error {
	for len(records.Src) > limit && records.Ok() {
		if size := len(records.VarintBytes()); size > limit {
			return refuse(kerr.MessageTooLarge, "a record takes %d bytes without compression, and the limit is %d", size, limit)
		}
	}
	return nil
}

func expandSnappy(dst, src []byte) ([]byte, error) { return xerial.DecodeCapped(dst, src) }

func expandGzip(dst, src []byte) ([]byte, error) {
	r := gzipReaders.Get().(*gzip.Reader)
	defer gzipReaders.Put(r)
	source := bytes.NewReader(src)
	defer source.Reset(nil) // the pooled reader would keep the request alive
	if err := r.Reset(source); err != nil {
		return nil, err
	}
	return readInto(dst, r)
}

// expandLZ4 decompresses an LZ4 frame into the capacity of dst. It first tries expandLZ4Blocks, which decodes directly
// into dst, and uses the library's streaming reader for the frames which that function declines.
func expandLZ4(dst, src []byte) ([]byte, error) {
	if out, ok := expandLZ4Blocks(dst, src); ok {
		return out, nil
	}
	r := lz4Readers.Get().(*lz4.Reader)
	defer lz4Readers.Put(r)
	source := bytes.NewReader(src)
	defer source.Reset(nil) // as in expandGzip
	r.Reset(source)
	return readInto(dst, r)
}

// expandZstd decompresses src into the capacity of dst with a pooled decoder, or returns errNoRoom. The decoder may not
// grow dst, because only that much memory is reserved.
func expandZstd(dst, src []byte) (_ []byte, err error) {
	z, ok := zstdDecoders.Get().(*zstd.Decoder)
	if !ok {
		if z, err = zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecodeAllCapLimit(true)); err != nil {
			return nil, err
		}
	}
	defer zstdDecoders.Put(z)
	if dst, err = z.DecodeAll(src, dst); errors.Is(err, zstd.ErrDecoderSizeExceeded) {
		err = errNoRoom
	}
	return dst, err
}

// readInto reads r to its end into the capacity of dst, or returns errNoRoom. When dst is full, it tries to read one
// more byte to tell the two cases apart.
func readInto(dst []byte, r io.Reader) ([]byte, error) {
	for beyond := make([]byte, 1); ; {
		room := dst[len(dst):cap(dst)]
		full := len(room) == 0
		if full {
			room = beyond
		}
		n, err := r.Read(room)
		if full && n > 0 {
			return nil, errNoRoom
		}
		dst = dst[:len(dst)+n]
		if err == io.EOF {
			return dst, nil
		} else if err != nil {
			return nil, err
		}
	}
}
