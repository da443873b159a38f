package forward

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/protocol"
)

// errClient marks a failure on the client's side of a forwarded stream.
var errClient = errors.New("forward: HermitMQ consumer")

// Consume forwards a partition to a HermitMQ consumer until ctx ends. HermitMQ's client never reconnects, so Consume
// follows the partition from leader to leader and resumes at the byte where the previous one stopped.
//
// Errors: the client's connection failed, the topic was deleted, the leader met a compressed batch, or it kept closing
// the link for Patience.
func (s *Session) Consume(ctx context.Context, t Topic, hello protocol.LegacyHello) error {
	r, c := s.router, s.router.cluster
	origin := s.client.Origin()
	origin.Legacy = &hello
	stream := legacyStream{session: s}
	var failingSince time.Time // since when the same leader has closed each link at once
	var lastLeader uint64
	for ctx.Err() == nil && r.exists(t) {
		changed, node, began := c.Changed(), c.Leader(t.ID, hello.Partition), time.Now()
		if node != 0 {
			origin.Resume = stream.rewind()
			err := r.follow(ctx, node, t, &origin, stream.take)
			if node != lastLeader || time.Since(began) > Patience { // a new leader, or a link that has worked for a while
				failingSince = time.Now()
			}
			if errors.Is(err, errClient) || time.Since(failingSince) > Patience {
				return err
			}
		}
		lastLeader = node
		leadercall.Wait(ctx, changed)
	}
	return errors.Join(ctx.Err(), errClient)
}

// follow opens a link to node for a HermitMQ consumer, and passes what arrives to take. It returns when the link ends.
// A goroutine closes the link as soon as node no longer leads the partition, so that the caller can continue at the new
// leader.
func (r *Router) follow(ctx context.Context, node uint64, t Topic, origin *Origin, take func([]byte) (int, error)) error {
	nc, err := r.dial(ctx, node, origin)
	if err != nil {
		return err
	}
	ctx, cancel := context.WithCancel(ctx)
	closed := make(chan struct{})
	go func() {
		defer close(closed)
		defer hangUp(nc)
		for ctx.Err() == nil {
			changed := r.cluster.Changed()
			if r.cluster.Leader(t.ID, origin.Legacy.Partition) != node {
				return
			}
			select {
			case <-changed:
			case <-ctx.Done():
			}
		}
	}()
	err = r.pipe(nc, take)
	cancel()
	<-closed
	return err
}

// legacyStream is the position of a HermitMQ consumer, down to the byte.
type legacyStream struct {
	session *Session

	begun  bool
	header protocol.Header // of the latest frame
	rest   uint64          // bytes of it that have not arrived on the current link
	repeat uint64          // bytes at the start of the current link that the client already has
}

// rewind returns the offset at which a link to a new leader must start, or nil for the group's position if nothing has
// been received. If the last frame arrived only in part, the link starts with that frame again, and repeat is set to
// the bytes that the client already has.
func (s *legacyStream) rewind() *uint64 {
	if !s.begun {
		return nil
	}
	offset := s.header.Offset()
	if s.rest > 0 {
		s.repeat += s.header.FrameSize() - s.rest
		s.rest = 0
	}
	if s.repeat == 0 {
		offset += uint64(s.header.RecordCount())
	}
	return &offset
}

// take passes the bytes from a leader on to the HermitMQ consumer, and returns how many it has used. It tracks the
// current frame, so that rewind can resume inside it. A new leader sends that frame from its start, so the bytes that
// the client already has are skipped.
func (s *legacyStream) take(b []byte) (int, error) {
	pos, finalErr := 0, error(nil)
	for pos < len(b) {
		if s.rest == 0 {
			if len(b)-pos < protocol.HeaderSize {
				break
			}
			h := protocol.HeaderOf(b[pos:])
			if h.Magic() == protocol.MagicGoAway { // another link would end at the same frame
				finalErr = fmt.Errorf("%w: the leader cannot deliver the next batch: %w", errClient, h.GoAwayStatus())
				break
			}
			// After a change of leader, the first frame must be the one that the client has received a part of.
			if pos == 0 && s.repeat > 0 && *h != s.header {
				return 0, fmt.Errorf("%w: the new leader no longer has the message at offset %d", errClient, s.header.Offset())
			}
			s.begun, s.header, s.rest = true, *h, h.FrameSize()
		}
		n := min(s.rest, uint64(len(b)-pos))
		s.rest -= n
		pos += int(n)
	}
	// Forward the bytes, except those that the client already got from the previous leader.
	skip := min(s.repeat, uint64(pos))
	s.repeat -= skip
	if uint64(pos) == skip {
		return pos, finalErr
	}
	client := s.session.client
	if !client.Acquire() {
		return 0, errClient
	}
	defer client.Release()
	s.session.router.forwarded.Add(uint64(pos) - skip)
	if err := client.Write(b[skip:pos]); err != nil {
		return 0, fmt.Errorf("%w: %w", errClient, err)
	}
	return pos, finalErr
}
