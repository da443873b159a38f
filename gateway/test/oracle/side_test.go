package oracle

import (
	"context"
	"encoding/binary"
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/test/testenv/system"
)

const timeoutMillis = int32(system.Patience / time.Millisecond)

// side is a scenario's connection to one of the two servers. No client library retries or caches on it.
type side struct {
	endpoint
	kafka endpoint // for a scenario that takes its input from Kafka, where it runs first
	t     *testing.T
	topic string
	group string
	dial  dialer
	conn  net.Conn
	notes []string
}

func newSide(t *testing.T, e endpoint, id string) *side {
	return dialSide(t, e, id, new(net.Dialer).DialContext)
}

type dialer func(ctx context.Context, network, addr string) (net.Conn, error)

func dialSide(t *testing.T, e endpoint, id string, dial dialer) *side {
	s := &side{endpoint: e, t: t, topic: id, group: id, dial: dial}
	s.reconnect()
	return s
}

func (s *side) reconnect() {
	conn, err := s.dial(s.t.Context(), "tcp", s.addr)
	require.NoError(s.t, err)
	s.t.Cleanup(func() { conn.Close() })
	s.conn = conn
	s.newest(kmsg.Metadata) // a connection that begins with silence may be closed
}

// other returns a second connection for the same topic and group. Its notes are not compared.
func (s *side) other() *side {
	o := *s
	o.reconnect()
	return &o
}

// note records what the client sees.
func (s *side) note(values ...any) {
	s.notes = append(s.notes, strings.TrimSpace(fmt.Sprintln(values...)))
}

// code is an error code that prints its name.
type code int16

func (c code) String() string {
	if c == 0 {
		return "ok"
	}
	return kerr.TypedErrorForCode(int16(c)).Message
}

func (c code) is(err *kerr.Error) bool { return int16(c) == err.Code }

// must fails the scenario if a step that only prepares it fails.
func (s *side) must(c code) {
	s.t.Helper()
	require.Zero(s.t, c)
}

// ask sends a request in the version that it has, and returns the response.
func (s *side) ask(q kmsg.Request) kmsg.Response {
	s.t.Helper()
	s.write(q)
	return s.read(q)
}

func (s *side) write(q kmsg.Request) {
	require.NoError(s.t, s.conn.SetDeadline(time.Now().Add(system.Patience)))
	_, err := s.conn.Write(kmsg.NewRequestFormatter(kmsg.FormatterClientID("oracle")).AppendRequest(nil, q, 1))
	require.NoError(s.t, err)
}

func (s *side) read(q kmsg.Request) kmsg.Response {
	var size uint32
	require.NoError(s.t, binary.Read(s.conn, binary.BigEndian, &size), kmsg.NameForKey(q.Key()))
	frame := kbin.Reader{Src: make([]byte, size)}
	_, err := io.ReadFull(s.conn, frame.Src)
	require.NoError(s.t, err)
	frame.Int32() // the correlation ID
	if q.IsFlexible() && q.Key() != kmsg.ApiVersions.Int16() {
		kmsg.SkipTags(&frame)
	}
	r := q.ResponseKind()
	require.NoError(s.t, r.ReadFrom(frame.Src))
	return r
}

// newest returns the version of an API that a current client would use, or -1 if the server lacks the API.
func (s *side) newest(key kmsg.Key) int16 {
	q := &kmsg.ApiVersionsRequest{Version: 3, ClientSoftwareName: "oracle", ClientSoftwareVersion: "1"}
	for _, api := range s.ask(q).(*kmsg.ApiVersionsResponse).ApiKeys {
		if api.ApiKey == key.Int16() {
			return min(api.MaxVersion, key.Request().MaxVersion())
		}
	}
	return -1
}

// offers reports whether the server has a version of an API, and notes it if not.
func (s *side) offers(key kmsg.Key, version int16) bool {
	if s.newest(key) < version {
		s.note("unsupported")
		return false
	}
	return true
}
