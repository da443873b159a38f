package kafka

import (
	"bufio"
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/gateway/internal/upstream"

	"github.com/millrace-mq/millrace/internal/api/native"
)

const (
	requestTimeout = 15 * time.Second // for the broker's answers to one request; clients wait for 30 s
	maxRequest     = 1 << 20
	maxProduce     = 100 << 20 // Kafka's default limit, up to which clients join the batches of several partitions
)

// conn is the connection of one client. Its fields belong to the goroutine that reads it.
type conn struct {
	server *Server
	nc     net.Conn
	in     *bufio.Reader

	ctx     context.Context // ends with the connection
	closing context.Context // ends earlier if the gateway or the broker drains; no further request is read

	broker   *broker // set before a handler runs
	user     string  // empty without authentication
	clientID string  // of the current request
	last     bool    // the connection ends after the current response

	inbox   *native.Inbox
	cursors map[partitionName]*cursor
}

func (s *Server) serve(nc net.Conn) {
	c := &conn{server: s, nc: nc, in: bufio.NewReader(nc), inbox: native.NewInbox()}
	if err := c.run(); err != nil && !errors.Is(err, io.EOF) && c.closing.Err() == nil {
		s.log.Info("closed a Kafka connection", "client", nc.RemoteAddr(), "client_id", c.clientID, "user", c.user, "error", err)
	}
}

func (c *conn) run() (err error) {
	defer c.nc.Close()
	var end, stopReading context.CancelFunc
	c.ctx, end = context.WithCancel(c.server.ctx)
	defer end()
	c.closing, stopReading = context.WithCancel(c.ctx)
	defer stopReading()
	if c.broker, err = c.server.connect(upstream.ForClient(c.ctx, c.nc.RemoteAddr().String())); err != nil {
		return err
	}
	defer c.broker.release()
	c.server.running.Go(func() {
		select {
		case <-c.broker.Retired():
		case <-c.server.draining.Done():
		case <-c.ctx.Done():
		}
		stopReading()
		_ = c.nc.SetReadDeadline(time.Now()) // fails only if the connection has ended
		<-c.ctx.Done()
		_ = c.nc.Close() // interrupts a blocked write; run may have closed it
	})
	for err == nil && c.closing.Err() == nil && !c.last {
		err = c.next()
	}
	return err
}

// read returns the next request. Beyond maxRequest its buffer grows as the bytes arrive, so a false size costs little.
func (c *conn) read() ([]byte, error) {
	var prefix [6]byte // the size and the API key
	if _, err := io.ReadFull(c.in, prefix[:]); err != nil {
		return nil, err
	}
	size, limit := int64(binary.BigEndian.Uint32(prefix[:])), int64(maxRequest)
	key := prefix[4:]
	if kmsg.Key(binary.BigEndian.Uint16(key)) == kmsg.Produce {
		limit = maxProduce
	}
	if size < int64(len(key)) || size > limit {
		return nil, fmt.Errorf("a request has %d bytes, and must have %d to %d", size, len(key), limit)
	}
	request := bytes.NewBuffer(append(make([]byte, 0, min(size, maxRequest)+bytes.MinRead), key...))
	_, err := io.CopyN(request, c.in, size-int64(len(key)))
	return request.Bytes(), err
}

// next reads and answers one request.
func (c *conn) next() error {
	request, err := c.read()
	if err != nil {
		return err
	}
	b := kbin.Reader{Src: request}
	key, version, correlation := b.Int16(), b.Int16(), b.Int32()
	if id := b.NullableString(); id != nil {
		c.clientID = *id
	}
	a, known := c.server.apis[key]
	if known && key == kmsg.ApiVersions.Int16() && version > a.max {
		r := &kmsg.ApiVersionsResponse{ErrorCode: kerr.UnsupportedVersion.Code}
		return errors.Join(c.apiVersions(c.ctx, nil, r), c.respond(correlation, r))
	}
	if !known || version < a.min || version > a.max {
		return fmt.Errorf("version %d of API %d (%s) is not supported", version, key, kmsg.NameForKey(key))
	}
	q := kmsg.RequestForKey(key)
	if q.SetVersion(version); q.IsFlexible() {
		kmsg.SkipTags(&b)
	}
	if err := q.ReadFrom(b.Src); err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.ctx, requestTimeout)
	defer cancel()
	r := q.ResponseKind()
	if err := a.handle(c, ctx, q, r); err != nil {
		return err
	}
	if p, ok := q.(*kmsg.ProduceRequest); ok && p.Acks == 0 {
		return nil
	}
	return c.respond(correlation, r)
}

func (c *conn) respond(correlation int32, r kmsg.Response) error {
	b := kbin.AppendInt32(make([]byte, 4, 512), correlation)
	if r.IsFlexible() && r.Key() != kmsg.ApiVersions.Int16() {
		b = append(b, 0) // no tagged fields
	}
	b = r.AppendTo(b)
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	_, err := c.nc.Write(b)
	return err
}
