package kafka

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// This file keeps a client connected when its node of a cluster stops. The client's next request opens a connection to
// another node.

var errCannotReconnect = errors.New("the client's node has stopped, and its login cannot be repeated at another")

// watchNode prepares for the end of c.broker. That ends the waits of the client's requests, and also its connection
// unless it can go on at another node.
func (c *conn) watchNode() {
	b := c.broker
	waits, endWaits := context.WithCancel(c.closing)
	c.waits = waits
	b.OnRetire(func() {
		endWaits()
		if !c.server.hasOtherNodes(b) {
			c.stopReading()
			return
		}
		go func() { // the callback must not wait, or call b
			if b.credentials() == nil || b.endsWithReason(c.closing) {
				c.stopReading()
			}
		}()
	})
}

// hasOtherNodes reports whether another node could replace that of b. A gateway inside a node stops with it.
func (s *Server) hasOtherNodes(b *broker) bool { return b.clustered() && s.config.Node == 0 }

// endsWithReason waits for the end of the connection, and reports whether the broker has closed it on purpose, for
// example because the login was revoked. It reports false if ctx ends first.
func (b *broker) endsWithReason(ctx context.Context) bool {
	select {
	case <-b.Ended():
	case <-ctx.Done():
		return false
	}
	// Every request now fails with the cause of the end.
	_, err := b.Post(native.Question{Op: protocol.OpRoutes})[0].Wait(ctx)
	_, hasReason := errors.AsType[*protocol.Error](err)
	return hasReason
}

// reconnect replaces c.broker, whose node has stopped. Producers keep their sequence numbers, as after a change of
// leader. Consumers lose what was read ahead and their share session, as on a new connection.
func (c *conn) reconnect() error {
	c.unanswered.Wait()
	if err := c.closing.Err(); err != nil {
		return err
	}
	old := c.broker
	as := old.credentials()
	if as == nil || !c.server.hasOtherNodes(old) {
		return errCannotReconnect
	}
	c.producer.closePartitions()
	c.consumer.close()
	c.consumer = nil
	c.dropShareSession()
	next, err := c.logInAgain(*as)
	if err != nil {
		return fmt.Errorf("moving to another node: %w", err)
	}
	old.OnRetire(func() {})
	old.leaders.close()
	old.release()
	c.broker = next
	c.watchNode()
	return nil
}

// logInAgain opens a connection to any node of the cluster of c.broker, with the client's login.
func (c *conn) logInAgain(as upstream.Credentials) (*broker, error) {
	client := c.nc.RemoteAddr().String()
	ctx, cancel := context.WithTimeout(upstream.ForClient(c.closing, client), requestTimeout)
	defer cancel()
	// All clients of a node move at about the same time, and must not exceed the next node's limit on logins.
	if err := c.origin.acquireLoginSlot(ctx); err != nil {
		return nil, err
	}
	c.holdsLoginSlot = true
	defer c.endLoginLimits()
	b, err := c.server.connect(ctx)
	if err != nil {
		return nil, err
	}
	ask := func(op protocol.Opcode, args []byte) ([]byte, error) { return b.Ask(ctx, op, 0, "", encoded(args)) }
	sameCluster := b.Hello().Cluster == c.broker.Hello().Cluster && b.transport.NeedsAuth() == c.broker.transport.NeedsAuth()
	if !sameCluster {
		err = errors.New("the node belongs to another cluster, or differs in authentication")
	} else if b.transport.NeedsAuth() {
		// Revoking the client's certificate must end this connection too, even if the login is a password.
		withCertificate := as
		withCertificate.Certificate = c.certificate()
		err = b.transport.LoginThrough(ask, withCertificate)
	}
	if err == nil {
		err = b.awaitMetadata(ctx)
	}
	if err != nil {
		b.release()
		return nil, err
	}
	b.leaders.client = client
	b.route(as)
	return b, nil
}

// awaitMetadata returns when the node has applied the changes to topics that another node may have confirmed to the
// client. Most requests wait only briefly for those, but a node always catches up before it calls a topic unknown. A
// user who may not ask about an arbitrary topic gets only the brief wait, as on a new connection.
func (b *broker) awaitMetadata(ctx context.Context) error {
	unused := "missing-" + rand.Text()
	rights, err := b.rights(ctx, access.ResourceTopic, unused)
	if err != nil || !rights.Has(protocol.RightDescribe) {
		return err
	}
	for {
		_, err := b.topicID(ctx, unused)
		if errors.Is(err, protocol.UnknownTopic) {
			return nil
		}
		if !leaderless(err) || isRetired(b) || concurrent.Sleep(ctx, rejoinPause) != nil {
			return err
		}
	}
}

// failedWithNode reports whether a Produce request has failed after its node began to stop. The connection must then
// end, so that the client sends the later requests again too. Without idempotence they would overtake the failed one.
func (x *exchange) failedWithNode() bool {
	r, isProduce := x.r.(*kmsg.ProduceResponse)
	if !isProduce || x.conn.waits.Err() == nil {
		return false
	}
	for _, topic := range r.Topics {
		for _, p := range topic.Partitions {
			if p.ErrorCode != 0 {
				return true
			}
		}
	}
	return false
}
