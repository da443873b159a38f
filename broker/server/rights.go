package server

import (
	"errors"
	"time"

	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// The access table holds all users and their rules. A connection's gate holds its user and that user's rights, and is
// nil with auth = off.

// authorize checks that the connection's user may make the request r, under the newest users and rules. It also sets
// r.group, so that a subscription can be ended if the right to that group is revoked. Before it denies a request, a
// cluster node refreshes its rules and tries again, since the right may just have been granted.
func (c *conn) authorize(r *request) error {
	if c.gate == nil || c.gate.View() == nil && !c.established.Load() {
		return nil // dispatch has refused every request of an unauthenticated connection except HELLO and AUTH
	}
	err := c.reviewRights()
	if err == nil {
		r.group, err = c.session().Authorize(r.forService())
	}
	if errors.Is(err, protocol.Denied) && c.refreshRights() {
		r.group, err = c.session().Authorize(r.forService())
	}
	return err
}

// session returns the service as the connection's user sees it.
func (c *conn) session() service.Session { return c.server.service.Session(c.gate) }

// watchOrigins keeps the guard informed of the source topics (origins) of each dead-letter topic. It ends the
// subscriptions that a new origin forbids, before the first dead letter from that origin is written.
func (s *Server) watchOrigins() {
	if !s.options.Auth || s.options.Guard == nil {
		return
	}
	s.broker.WatchOrigins(func(origins map[string][]string) {
		s.options.Guard.SetOrigins(origins)
		s.applyRights()
	})
}

// HiddenTopics returns a predicate for the topics on which everyone is denied describe, which unauthenticated
// clients must not see. It is nil with auth = off.
func (s *Server) HiddenTopics() func(topic string) bool {
	if !s.options.Auth || s.options.Guard == nil {
		return nil
	}
	v := s.options.Guard.Table().Anonymous()
	return func(topic string) bool { return v.Denies(topic, protocol.RightDescribe) }
}

// mayWrite refuses a publish if the user may not write to the handle's topic. It runs for every publish, so the answer
// is cached until the access table changes. Before it refuses, a cluster node refreshes that table, since the right may
// just have been granted.
func (d *handle) mayWrite() *protocol.Error {
	g := d.conn.gate
	if g == nil {
		return nil
	}
	topic := d.topic().Name()
	if t := g.Table(); d.rightsTable != t {
		d.rightsTable, d.writable = t, g.View().Allows(access.ResourceTopic, topic, protocol.RightWrite)
	}
	if d.writable {
		return nil
	}
	if d.conn.refreshRights() {
		return d.mayWrite()
	}
	return protocol.AsError(g.Denied("PRODUCE", protocol.RightWrite, access.ResourceTopic, topic))
}

// now is the time in ns since 1970.
func (s *Server) now() int64 { return int64(s.broker.Now()) }

// waitMillis converts a backoff to the milliseconds of a RESPONSE header, rounding up. Zero selects the default.
func waitMillis(d time.Duration) uint32 {
	if d <= 0 {
		return throttleMillis
	}
	return uint32(min((d+time.Millisecond-1)/time.Millisecond, 1<<31))
}
