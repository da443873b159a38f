package session

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"time"
)

// The code in replay*.go sends the clients' half of a recorded session to a broker, and compares what it answers with
// what was recorded.
//
// Frames are sent in the recorded order, each after the responses that preceded it have arrived. Values that the broker
// chose and clients repeated (handles, leases, tickets, producer ids, leased offsets) are replaced by the current ones,
// and times are shifted by the age of the recording. Answers are compared field by field; the mask table of package
// annotate lists the fields that may differ.

// Limits of a replayed session.
const (
	maxBytes       = 256 << 20 // in all
	maxConnections = 256
)

// step is one frame or change of a connection, in the order of the recording.
type step struct {
	kind       Kind
	connection uint32
	bytes      []byte
	frame      bool // bytes are a whole frame
}

// recording is a session prepared for replay.
type recording struct {
	head  Head
	steps []step
}

// side is one direction of a connection while it is loaded.
type side struct {
	connection uint32
	kind       Kind
	feed       *Feed
	waiting    []byte // bytes of an incomplete frame
	raw        bool   // after invalid bytes, data is passed on unparsed
}

// load reads a session whole.
//
// Errors: ErrDamaged; more than 256 MiB or 256 connections.
func load(r io.Reader) (*recording, error) {
	s, err := NewReader(r)
	if err != nil {
		return nil, err
	}
	rec := &recording{head: s.Head}
	sides := map[[2]uint32]*side{}
	sum := 0
	for {
		c, err := s.Next()
		if errors.Is(err, io.EOF) {
			return rec, nil
		}
		if err != nil {
			return nil, err
		}
		if sum += len(c.Bytes); sum > maxBytes {
			return nil, fmt.Errorf("session of more than %d bytes", maxBytes)
		}
		kind := FromBroker
		if c.Kind == FromClient || c.Kind == ClientClosed {
			kind = FromClient
		}
		d := sides[[2]uint32{c.Connection, uint32(kind)}]
		if d == nil {
			if len(sides) == 2*maxConnections {
				return nil, fmt.Errorf("session of more than %d connections", maxConnections)
			}
			d = &side{connection: c.Connection, kind: kind, feed: NewFeed()}
			sides[[2]uint32{c.Connection, uint32(kind)}] = d
		}
		switch c.Kind {
		case FromClient, FromBroker:
			err = rec.take(d, c.Bytes)
		case ClientClosed, BrokerClosed:
			if len(d.waiting) > 0 && !d.raw { // a frame that was cut off
				rec.steps = append(rec.steps, step{d.kind, d.connection, d.waiting, false})
				d.waiting = nil
			}
			rec.steps = append(rec.steps, step{kind: c.Kind, connection: c.Connection})
		case Opened:
			rec.steps = append(rec.steps, step{kind: c.Kind, connection: c.Connection})
		}
		if err != nil {
			return nil, err
		}
	}
}

// take adds the frames that b completes, and invalid bytes as soon as they are recognized.
func (r *recording) take(d *side, b []byte) error {
	if d.raw {
		r.steps = append(r.steps, step{d.kind, d.connection, slices.Clone(b), false})
		return nil
	}
	d.waiting = append(d.waiting, b...)
	d.feed.Give(b)
	for {
		p, err := d.feed.Next()
		if errors.Is(err, ErrMore) {
			break
		}
		if err != nil {
			return err
		}
		r.steps = append(r.steps, step{d.kind, d.connection, slices.Clone(d.waiting[:p.Size]), p.Frame})
		d.waiting = d.waiting[p.Size:]
	}
	if d.feed.Lost() { // no frame boundary can be found any more, so the rest is replayed as plain bytes
		r.steps = append(r.steps, step{d.kind, d.connection, slices.Clone(d.waiting), false})
		d.raw, d.waiting = true, nil
	}
	return nil
}

// age is how long ago the recording began.
func (r *recording) age(now time.Time) time.Duration {
	if r.head.Started.IsZero() {
		return 0
	}
	return now.Sub(r.head.Started)
}
