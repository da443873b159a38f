package reader

import (
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
)

// decompressAhead bounds the frames that are decompressed together, in bytes. A larger frame is decompressed alone.
const decompressAhead = 2 << 20

// minBuffer lets small frames share a buffer, in bytes.
const minBuffer = 32 << 10

// decompressor decompresses consecutive frames on several cores, before the reader asks for them.
type decompressor struct {
	frames []decompressed
	taken  int
	buffer []byte // the frames that were taken; the others follow in its spare capacity
	recent recentBuffers[[]byte]
	poison invariants.Poison
}

// decompressed is one frame of a decompressor.
type decompressed struct {
	stored protocol.Frame // nil once it is decompressed
	check  uint64         // of the stored frame
	plain  []byte
	end    int // in the buffer
	err    error
}

// take returns the decompressed form of the verified frame f, which following succeeds. The result is valid while its
// records are recent. read is the number of records so far.
func (d *decompressor) take(f protocol.Frame, following []byte, read uint64) (protocol.Frame, error) {
	if d.taken == len(d.frames) || d.frames[d.taken].check != f.Check() { // the reader may have skipped or reconnected
		d.fill(f, following, read)
	}
	next := &d.frames[d.taken]
	d.taken++
	d.buffer = d.buffer[:next.end]
	return next.plain, next.err
}

// fill decompresses f, together with the intact compressed frames at the start of following, up to decompressAhead
// bytes. The frames are independent, so several cores share the work, and take then hands out the results one by one.
func (d *decompressor) fill(f protocol.Frame, following []byte, read uint64) {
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
	if size > cap(d.buffer)-len(d.buffer) {
		d.replaceBuffer(size, read)
	}
	end := len(d.buffer)
	for i := range d.frames {
		n := d.frames[i].stored.DecompressedSize()
		d.frames[i].plain = d.buffer[end : end : end+n]
		end += n
		d.frames[i].end = end
	}
	wire.InParallel(d.frames, size, func(f *decompressed) {
		f.plain, f.err = protocol.AppendDecompressed(f.plain, f.stored)
		f.stored = nil
	})
}

// replaceBuffer continues in a buffer with room for size bytes. It reuses one that has no recent records, if possible.
func (d *decompressor) replaceBuffer(size int, read uint64) {
	d.recent.add(d.buffer, len(d.buffer), read)
	var largest []byte
	for {
		unused, ok := d.recent.takeUnused(read)
		if !ok {
			break
		}
		d.poison.Release(unused)
		if cap(unused) > cap(largest) {
			largest = unused
		}
	}
	d.buffer = slices.Grow(largest[:0], max(size, minBuffer))
}
