package kafka

import (
	"bufio"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"
)

const (
	maxBeforeLogin = 4 << 10
	maxRequest     = 1 << 20
	maxProduce     = 100 << 20 // Kafka's default limit, up to which clients join the batches of several partitions

	// connectionShare divides the budget into the memory beyond which a connection reads no further request.
	connectionShare = 8

	headerSize             = 10    // the API key, the version, the correlation ID and the length of the client ID
	tlsHandshake, tlsMajor = 22, 3 // the first bytes from a TLS client
	growth                 = 8     // a request's buffer is at most this many times the bytes that have arrived
)

// receive reads and decodes the client's next request into x, and returns the API that serves it. The size, the API and
// the version are checked from the first bytes, before any memory is reserved. Until the client has logged in, only
// small requests of the login are accepted. The first request also opens the connection to the broker.
//
// An error ends the connection. An ApiVersions request that is too new is no error, because the client needs the answer
// to choose an older version.
func (c *conn) receive(x *exchange) (api, error) {
	// A member of a share group may be silent for as long as it holds records.
	c.reading.set(idleTimeout+c.share.longestHeldLock(), errIdle)
	defer c.reading.stop()
	// The first 8 bytes are the request's size, API key and version.
	prefix, err := c.in.Peek(8)
	if err != nil {
		return api{}, err
	}
	b := kbin.Reader{Src: prefix}
	size, key, version := int64(b.Uint32()), b.Int16(), b.Int16()
	limit := int64(maxRequest)
	if key == kmsg.Produce.Int16() {
		limit = maxProduce
	}
	a, known := c.server.apis[key]
	tooNew := key == kmsg.ApiVersions.Int16() && version > a.max
	switch {
	case prefix[0] == tlsHandshake && prefix[1] == tlsMajor:
		return a, errors.New("the client uses TLS, and the gateway has no --listen-cert")
	case size < headerSize || size > limit:
		return a, fmt.Errorf("a request has %d bytes, and must have %d to %d", size, headerSize, limit)
	case !known || version < a.min || version > a.max && !tooNew:
		return a, fmt.Errorf("version %d of API %d (%s) is not supported", version, key, kmsg.NameForKey(key))
	}
	if err := c.connectFor(kmsg.Key(key)); err != nil {
		return a, err
	}
	if !c.loggedIn() && !beforeLogin(kmsg.Key(key)) {
		return a, c.missingLogin()
	} else if !c.loggedIn() && size > maxBeforeLogin {
		return a, fmt.Errorf("a request has %d bytes, and may have %d before the login", size, maxBeforeLogin)
	}
	// Read the request.
	_, _ = c.in.Discard(4) // the size is buffered, so this cannot fail
	if b.Src, err = x.read(int(size)); err != nil {
		return a, err
	}
	// The read timeout ends here, because decoding may wait for memory.
	c.reading.stop()
	c.server.counters.requests[key].Add(1)
	c.server.counters.received.Add(uint64(4 + size))
	b.Span(4) // the key and the version
	x.correlation = b.Int32()
	// The client ID rarely changes, and comparing it saves an allocation.
	if id := b.Span(max(int(b.Int16()), 0)); string(id) != c.clientID {
		c.clientID = string(id)
	}
	x.q = kmsg.RequestForKey(key)
	if tooNew {
		x.r = &kmsg.ApiVersionsResponse{ErrorCode: kerr.UnsupportedVersion.Code}
		return a, nil
	}
	x.q.SetVersion(version)
	if x.q.IsFlexible() {
		kmsg.SkipTags(&b)
	}
	x.r = x.q.ResponseKind()
	if err = b.Complete(); err == nil {
		err = x.decode(b.Src)
	}
	if err != nil {
		return a, fmt.Errorf("decoding version %d of %s: %w", version, kmsg.NameForKey(key), err)
	}
	return a, nil
}

// watchClient returns a context that ends with c.waits, or when the client closes the connection. The handler calls
// stop before it returns.
func (c *conn) watchClient() (present context.Context, stop func()) {
	present, cancel := context.WithCancel(c.waits)
	started, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		close(started)
		var err error
		for err == nil { // further requests may precede the end
			_, err = c.in.Peek(c.in.Buffered() + 1)
		}
		if !errors.Is(err, bufio.ErrBufferFull) {
			cancel()
		}
	}()
	<-started // otherwise a busy gateway could finish the request first
	return present, func() {
		cancel()
		_ = c.nc.SetReadDeadline(time.Now()) // fails only if the connection has ended
		<-done
		_ = c.nc.SetReadDeadline(time.Time{}) // run checks c.closing before it reads again
	}
}

// read returns the size bytes of a request. Its buffer grows as they arrive, so a false size holds little memory. The
// previous request counts as arrived, so that a client whose requests are of similar sizes needs only one buffer.
func (x *exchange) read(size int) ([]byte, error) {
	c := x.conn
	// admitShared judges the request by its whole size, not by the part that has arrived.
	x.unread = size
	defer func() { x.unread = 0 }()
	// Each round borrows a larger buffer, copies what has arrived so far, and fills the rest from the socket.
	var have *buffer
	for room := min(size, max(allowance, c.lastSize*growth)); ; room = min(size, room*growth) {
		c.reading.stop() // a wait for memory is not the client's fault
		more, err := x.borrow(c.closing, room)
		if err != nil {
			return nil, err
		}
		if have != nil {
			more.bytes = append(more.bytes, have.bytes...)
			x.giveBack(have)
		}
		have = more
		if err := c.readSteps(have.bytes[len(have.bytes):room], x.charged > 0); err != nil {
			return nil, err
		}
		have.bytes = have.bytes[:room]
		if room == size {
			c.lastSize = size
			return have.bytes, nil
		}
	}
}

// respond encodes the response, counts its size and error codes for the metrics, and writes it to the client under a
// deadline. The request's memory is released before the write, so that a slow client holds only the encoded bytes.
func (x *exchange) respond() error {
	out := newBuffer(x.responseSize)
	b := kbin.AppendInt32(out.bytes[:4], x.correlation)
	if x.r.IsFlexible() && x.r.Key() != kmsg.ApiVersions.Int16() {
		b = append(b, 0) // no tagged fields
	}
	defer out.free()
	if b = x.r.AppendTo(b); b == nil { // kmsg decodes such a string, and does not encode it
		return fmt.Errorf("the response to %s would repeat a name of more than %d bytes", kmsg.NameForKey(x.r.Key()), math.MaxInt16)
	}
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	c := x.conn
	c.server.counters.countErrors(x.r)
	c.server.counters.sent.Add(uint64(len(b)))

	x.q, x.r, x.finish = nil, nil, nil
	x.release() // only the encoded response stays in memory while the client reads it
	x.count(cap(b))
	return c.writeSteps(b, x.charged > 0)
}
