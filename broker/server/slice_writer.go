package server

import (
	"errors"
	"fmt"
	"net"

	"github.com/millrace-mq/millrace/broker/server/buffer"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
)

const (
	maxSliced = protocol.MaxDeliver - 128<<10 // bytes; a larger frame is sent whole

	// sliceOverhead is the maximum size of a slice's header, prelude and tail, in bytes.
	sliceOverhead = protocol.HeaderSize + 43 + protocol.TailSize
)

// sliceWriter sends ranges of one stored frame's records as separate frames, called slices. It holds its buffer only
// while the socket accepts bytes. Output that a full socket did not accept is rebuilt later from the same frame, which
// yields the same bytes.
//
//	buffer   | frame as stored | (room) header, lease table | slices |
//	                                   └──────── the run ────────────┘
//
// Bounds: one buffer from the delivery budget, for twice the frame. The frame has at most maxSliced bytes unless it is
// decompressed. Ownership: the owner of the write side.
type sliceWriter struct {
	sub     *subscription
	tryFunc func(fd uintptr) bool // w.try, cached because a method value allocates

	watermark uint64
	epoch     uint16
	sent      int // bytes of the run that are already written
	slices    int
	counted   bool       // the run is in the metrics
	state     sliceState // result of the last try
	err       error      // set in state sliceFailed
}

// sliceState is why a sliceWriter stopped.
type sliceState uint8

const (
	sliceDone     sliceState = iota // the run is sent
	sliceBlocked                    // the socket is full
	sliceNoBuffer                   // the delivery budget is exhausted
	sliceWhole                      // the frame cannot be sliced
	sliceFailed
)

func (w *sliceWriter) init(s *subscription) { w.sub, w.tryFunc = s, w.try }

// send sends the granted records of the run's frame. It sends nothing and returns false if the frame cannot be sliced.
//
// Errors: socket and disk errors; storage.CorruptError for a damaged frame, in which case nothing was sent.
func (w *sliceWriter) send() (bool, error) {
	c, part := w.sub.conn, w.sub.part
	w.sent, w.watermark, w.epoch = 0, stretchOf(part, false, false).End(), uint16(part.PartLog().Epoch())
	// build may run several times for one run, but must count it in the metrics only once.
	w.counted = false
	for {
		if err := c.sock.WhenWritable(w.tryFunc); err != nil {
			return false, err
		}
		switch w.state {
		case sliceDone:
			c.server.counts.slices.Add(uint64(w.slices))
			return true, nil
		case sliceWhole:
			return false, nil
		case sliceFailed:
			// Part of the run is on the wire, so the cause is not wrapped: the caller must close the connection instead
			// of handling it.
			if w.sent > 0 {
				return false, fmt.Errorf("server: in the middle of a run: %v", w.err)
			}
			return false, w.err
		case sliceNoBuffer:
			if !c.server.buffers.AwaitOut(int(sliceBuffer(&w.sub.queue.run)), c.isClosing) {
				return false, net.ErrClosed
			}
		}
	}
}

// sliceBuffer returns the size in bytes of the buffer in which a sliced run is built. It holds the stored frame, slices
// that may be as large again, the DELIVER header, and a table entry and a slice's overhead for each grant.
func sliceBuffer(r *queueRun) int64 {
	return int64(buffer.Rounded(2*int(r.size) + protocol.HeaderSize + r.grants*(protocol.GrantSize+sliceOverhead)))
}

// try is the WhenWritable callback of send. It returns false to be called again when the socket is writable, and true
// if send must act on w.state.
func (w *sliceWriter) try(fd uintptr) bool {
	pool := w.sub.conn.server.buffers
	buf := pool.TakeOut(int(sliceBuffer(&w.sub.queue.run)))
	w.state = sliceNoBuffer
	if buf == nil {
		return true
	}
	w.state, w.err = w.writeRun(fd, buf)
	pool.GiveOut(buf)
	return w.state != sliceBlocked
}

// writeRun builds the run in buf, and writes as much of it as the socket accepts. After a full socket it is called
// again and rebuilds the same bytes, of which it skips the w.sent that are already written.
func (w *sliceWriter) writeRun(fd uintptr, buf []byte) (sliceState, error) {
	b, err := w.build(buf)
	switch {
	case err != nil:
		return sliceFailed, err
	case b == nil:
		return sliceWhole, nil
	}
	n, err := w.write(fd, b[w.sent:])
	w.sent += n
	switch {
	case err != nil:
		return sliceFailed, err
	case w.sent < len(b):
		return sliceBlocked, nil
	}
	w.sub.conn.server.counts.copyBytes.Add(uint64(len(b)))
	return sliceDone, nil
}

// write writes as much of b as the socket accepts. Without non-blocking writes (TLS), it blocks until all is written.
func (w *sliceWriter) write(fd uintptr, b []byte) (int, error) {
	c := w.sub.conn
	if c.sock.Direct() {
		return c.sock.WriteFd(fd, b)
	}
	return len(b), c.sock.Write(b)
}

// build assembles a run in buf: the DELIVER header, the table of leases, and one new frame (a slice) for each range of
// leased messages. It returns nil if the stored frame cannot be sliced. The slices get new checksums, which would hide
// damage, so they are cut from a verified excerpt of the frame.
func (w *sliceWriter) build(buf []byte) ([]byte, error) {
	q := w.sub.queue
	r := &q.run
	// buf has two areas. The first size bytes take the excerpt, and the run is built after them.
	size, list := int(r.size), q.unsent()[:r.grants]
	frame, err := r.section.Excerpt(list[0].Base, min(list[len(list)-1].End(), r.end), buf[:size])
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok {
		return nil, w.damaged(corrupt.Err)
	}
	if err != nil {
		return nil, err
	}
	slicer, ok := protocol.NewSlicer(frame)
	// Give up if the frame cannot be sliced and needs no decompression. Also give up if the excerpt is larger than
	// expected, which happens if this leader has not yet seen that the topic is compressed.
	if !ok && !r.decompress || len(frame) > size {
		return nil, nil
	}
	base := frame.Header().Offset()
	table := r.grants * protocol.GrantSize
	first := size + protocol.HeaderSize + table
	out := buf[first:first]
	w.slices = 0
	// A compacted frame cannot be sliced, but must still be decompressed for this client, so it is sent whole.
	if !ok {
		out, list = append(out, frame...), nil
	}
	for i := 0; i < len(list); w.slices++ {
		// Adjacent grants share one slice.
		from, to := list[i].Base, list[i].Base
		for ; i < len(list) && list[i].Base == to; i++ {
			to = min(list[i].End(), r.end)
		}
		if out, err = slicer.AppendTo(out, uint32(from-base), uint32(to-from)); err != nil {
			return nil, w.damaged(err)
		}
	}
	// The run may be built more than once, but is counted only the first time.
	if !w.counted {
		w.counted = true
		w.sub.part.Sending(r.base, r.end, r.messages, int64(len(out)))
	}
	// Write the header and the table of leases in front of the slices.
	head := buf[size:first]
	h := protocol.HeaderOf(head)
	h.PutDeliver(w.sub.id, 0, w.epoch, w.watermark, uint32(len(out)))
	h.SetLeases(table)
	q.appendTable(head[:protocol.HeaderSize], r.grants, r.end)
	return buf[size : first+len(out)], nil
}

// damaged wraps err in a storage.CorruptError for the run's frame.
func (w *sliceWriter) damaged(err error) error {
	r, part := &w.sub.queue.run, w.sub.part
	return &storage.CorruptError{Path: fmt.Sprintf("%s/%d", part.Topic().Name(), part.Number()), Pos: r.section.Pos(), From: r.base, To: r.end, Err: err}
}

// isDamage reports whether err is a storage.CorruptError.
func isDamage(err error) bool {
	var corrupt *storage.CorruptError
	return errors.As(err, &corrupt)
}
