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
	maxSliced = protocol.MaxDeliver - 128<<10 // bytes; a larger frame goes whole

	// sliceOverhead is what a slice has beside its records at most: header, prelude, tail. Bytes.
	sliceOverhead = protocol.HeaderSize + 43 + protocol.TailSize
)

// sliceWriter sends parts of one stored frame as frames of their own. It holds its buffer only while
// the socket takes bytes: what a full socket left of a run is made again later, from the same
// frame, and the same bytes come out.
//
//	buffer   | frame as stored | (room) header, lease table | slices |
//	                                   └──────── the run ────────────┘
//
// Bounds: one buffer, of the share for delivering, for twice a frame of at most maxSliced bytes, or a decompressed one.
// Ownership: the owner of the write side.
type sliceWriter struct {
	sub     *subscription
	tryFunc func(fd uintptr) bool // kept: a new closure for each run would allocate

	watermark uint64
	epoch     uint16
	sent      int // bytes of the run that the socket took
	slices    int
	state     sliceState // how try ended
	err       error      // of sliceFailed
}

// sliceState is why slicing stopped.
type sliceState uint8

const (
	sliceDone     sliceState = iota // the run is sent
	sliceBlocked                    // the socket takes no more
	sliceNoBuffer                   // no buffer
	sliceWhole                      // the frame is of a kind that goes whole
	sliceFailed
)

func (w *sliceWriter) init(s *subscription) { w.sub, w.tryFunc = s, w.try }

// send sends what the run grants of its frame. It is false, and nothing was sent, when the frame
// can only go whole.
//
// Errors: those of socket and disk; damaged, when the frame is not what was stored: nothing was
// sent then.
func (w *sliceWriter) send() (bool, error) {
	c, part := w.sub.conn, w.sub.part
	w.sent, w.watermark, w.epoch = 0, part.Visible().Offset, uint16(part.Epoch())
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

// sliceBuffer is the size of the buffer for a run, bytes.
func sliceBuffer(r *queueRun) int64 {
	return int64(buffer.Rounded(2*int(r.size) + protocol.HeaderSize + r.grants*(protocol.GrantSize+sliceOverhead)))
}

// try is the body of send: true when it has a state to act on, false to be called again when the
// socket takes bytes.
func (w *sliceWriter) try(fd uintptr) bool {
	pool := w.sub.conn.server.buffers
	buf := pool.TakeOut(int(sliceBuffer(&w.sub.queue.run)))
	if w.state = sliceNoBuffer; buf == nil {
		return true
	}
	w.state, w.err = w.writeRun(fd, buf)
	pool.GiveOut(buf)
	return w.state != sliceBlocked
}

// writeRun makes the run and writes what the socket takes of what it has not.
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

// write writes what the socket takes of b, all of it where it cannot do so without waiting.
func (w *sliceWriter) write(fd uintptr, b []byte) (int, error) {
	c := w.sub.conn
	if c.sock.Direct() {
		return c.sock.WriteFd(fd, b)
	}
	return len(b), c.sock.Write(b)
}

// build makes the run in buf; nil when the frame can only go whole. A new checksum over damaged
// bytes would hide the damage, so the slices are cut from a verified excerpt.
func (w *sliceWriter) build(buf []byte) ([]byte, error) {
	q := w.sub.queue
	r := &q.run
	size, list := int(r.size), q.unsent()[:r.grants]
	frame, err := r.section.Excerpt(list[0].Base, min(list[len(list)-1].End(), r.end), buf[:size])
	if corrupt, ok := errors.AsType[*storage.CorruptError](err); ok {
		return nil, w.damaged(corrupt.Err)
	}
	if err != nil {
		return nil, err
	}
	slicer, ok := protocol.NewSlicer(frame)
	if !ok && !r.decompress || len(frame) > size { // larger: this leader has not yet seen that the topic is compressed
		return nil, nil
	}
	base := frame.Header().Offset()
	table := r.grants * protocol.GrantSize
	first := size + protocol.HeaderSize + table
	out := buf[first:first]
	w.slices = 0
	if !ok { // compacted
		out, list = append(out, frame...), nil
	}
	for i := 0; i < len(list); w.slices++ {
		from, to := list[i].Base, list[i].Base
		for ; i < len(list) && list[i].Base == to; i++ {
			to = min(list[i].End(), r.end)
		}
		if out, err = slicer.AppendTo(out, uint32(from-base), uint32(to-from)); err != nil {
			return nil, w.damaged(err)
		}
	}
	head := buf[size:first]
	h := protocol.HeaderOf(head)
	h.PutDeliver(w.sub.id, 0, w.epoch, w.watermark, uint32(len(out)))
	h.SetLeases(table)
	q.appendTable(head[:protocol.HeaderSize], r.grants, r.end)
	return buf[size : first+len(out)], nil
}

// damaged says that the run's frame is not what was stored.
func (w *sliceWriter) damaged(err error) error {
	r, part := &w.sub.queue.run, w.sub.part
	return &storage.CorruptError{Path: fmt.Sprintf("%s/%d", part.Topic().Name(), part.Number()), Pos: r.section.Pos(), From: r.base, To: r.end, Err: err}
}

// isDamage reports whether err says that bytes are damaged.
func isDamage(err error) bool {
	var corrupt *storage.CorruptError
	return errors.As(err, &corrupt)
}
