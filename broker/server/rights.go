package server

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/settingrules"
	"github.com/millrace-mq/millrace/protocol/txn"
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

// mayContinueTransaction requires the right to write on the ID of a run's transaction. The run does not name that ID,
// and the right may have been revoked since the coordinator checked it.
func (d *handle) mayContinueTransaction(run *protocol.Run) error {
	transaction, open := d.part.Tracker().TransactionOf(run)
	if !open || transaction.Owner == "" { // the partition refuses the run, or has lost the record with the ID
		return nil
	}
	g := d.conn.gate
	for !g.View().Allows(access.ResourceTransaction, transaction.Owner, protocol.RightWrite) {
		if !d.conn.refreshRights() {
			denied := protocol.AsError(g.Denied("PRODUCE", protocol.RightWrite, access.ResourceTransaction, transaction.Owner))
			denied.Setting = txn.DeniedID
			return denied
		}
	}
	return nil
}

// mayRedriveRun is mayRedrive for a whole PRODUCE run, which begins with h. It passes any run that is no redrive.
func (c *conn) mayRedriveRun(d *handle, h *protocol.Header, run []byte) *protocol.Error {
	if h.RunFlags()&protocol.RunRedrive == 0 {
		return nil
	}
	return c.mayRedrive(d.topic().Name(), run[protocol.HeaderSize:])
}

// mayRedrive refuses frames for one queue or group only, unless the user may take the dead letters of that topic. The
// right to write is not enough, because it would let any publisher hide messages from the topic's other readers. The
// frames need not have been verified.
func (c *conn) mayRedrive(topic string, frames []byte) *protocol.Error {
	if c.gate == nil {
		return nil
	}
	on, name := c.unreadableLetters(topic, c.letterSources(topic, frames))
	if name == "" {
		return nil
	}
	if c.refreshRights() {
		return c.mayRedrive(topic, frames)
	}
	return protocol.AsError(c.gate.Denied("PRODUCE to one queue", protocol.RightRead, on, name))
}

// letterSources returns the dead-letter topics from which redriven frames can come: that of the topic's groups if all
// frames are for groups, and otherwise those of its queues.
func (c *conn) letterSources(topic string, frames []byte) []string {
	ofQueues := c.server.broker.DeadLetterTopics(topic)
	if len(ofQueues) == 0 || onlyForGroups(frames) {
		return []string{topic + protocol.DeadLetterSuffix}
	}
	return ofQueues
}

// onlyForGroups reports whether all frames are intact and redriven to groups.
func onlyForGroups(frames []byte) bool {
	for len(frames) > 0 {
		n, err := protocol.CheckStored(frames, protocol.MaxDataFrame)
		if err != nil {
			return false
		}
		prelude := protocol.Frame(frames[:n]).Prelude()
		if prelude.RedriveMark() != protocol.MarkOnlyGroup {
			return false
		}
		frames = frames[n:]
	}
	return true
}

// unreadableLetters returns what the user must be allowed to read for a redrive to a topic; the name is empty if no right
// is missing. Any of the sources will do. A user who may alter the topic needs none, and so can redrive from a topic
// that the queues have stopped using.
func (c *conn) unreadableLetters(topic string, sources []string) (on access.Resource, name string) {
	view := c.gate.View()
	if !view.Allows(access.ResourceGroup, settingrules.DeadLetterQueue, protocol.RightRead) {
		return access.ResourceGroup, settingrules.DeadLetterQueue
	}
	readable := func(source string) bool { return view.Allows(access.ResourceTopic, source, protocol.RightRead) }
	if slices.ContainsFunc(sources, readable) || view.Allows(access.ResourceTopic, topic, protocol.RightAlter) {
		return access.ResourceTopic, ""
	}
	return access.ResourceTopic, slices.Min(sources)
}
