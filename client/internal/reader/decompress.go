package reader

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
)

// decompressAhead bounds the frames that are decompressed together, in bytes. A larger frame is decompressed alone.
const decompressAhead = 2 << 20

// decompressor decompresses consecutive frames on several cores, before the reader asks for them.
type decompressor struct {
	frames []decompressed
	taken  int
	buffer []byte // holds the frames
	poison invariants.Poison

	seals bool // the frames get checksums, which only an application that reads whole frames can see
}

// decompressed is one frame of a decompressor.
type decompressed struct {
	stored protocol.Frame // nil once it is decompressed
	check  uint64         // of the stored frame
	plain  []byte
	err    error
}

// take returns the decompressed form of the verified frame f, which following succeeds. The result is valid until the
// next call.
func (d *decompressor) take(f protocol.Frame, following []byte) (protocol.Frame, error) {
	if d.taken == len(d.frames) || d.frames[d.taken].check != f.Check() { // the reader may have skipped or reconnected
		d.fill(f, following)
	}
	next := &d.frames[d.taken]
	d.taken++
	return next.plain, next.err
}

// fill decompresses f, together with the intact compressed frames at the start of following, up to decompressAhead
// bytes. The frames are independent, so several cores share the work, and take then hands out the results one by one.
func (d *decompressor) fill(f protocol.Frame, following []byte) {
	d.frames, d.taken = d.frames[:0], 0
	size := 0
	for size == 0 || f.Compressed() && size+f.DecompressedSize() <= decompressAhead {
		d.frames = append(d.frames, decompressed{stored: f, check: f.Check()})
		size += f.DecompressedSize()
		if len(following) == 0 {
			break
		}
		n, err := protocol.CheckStored(following, protocol.MaxDataFrame)
		if err != nil { // the reader reports it when it gets there
			break
		}
		f, following = following[:n], following[n:]
	}
	d.poison.Release(d.buffer)
	d.buffer = slices.Grow(d.buffer[:0], size)[:size]
	end := 0
	for i := range d.frames {
		n := d.frames[i].stored.DecompressedSize()
		d.frames[i].plain = d.buffer[end : end : end+n]
		end += n
	}
	wire.InParallel(d.frames, size, func(f *decompressed) {
		f.plain, f.err = protocol.AppendDecompressedUnsealed(f.plain, f.stored, nil)
		if d.seals && f.err == nil {
			protocol.Frame(f.plain).Seal()
		}
		f.stored = nil
	})
}
