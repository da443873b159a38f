package server

import (
	"cmp"
	"context"
	"strings"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/monitor"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/gate"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

// Monitor returns what reports the state of topics, queues and groups.
func (s *Server) Monitor() *monitor.Monitor { return s.service.Monitor }

// startMonitor creates the monitor, which reports the state of topics, queues and groups to operators, and starts its
// background tasks. In a cluster it also starts watching for leader changes.
func (s *Server) startMonitor() {
	cluster := s.options.Cluster
	m := monitor.New(monitor.Options{Broker: s.broker, Cluster: cluster, Stats: s.Stats, ConsoleRecords: s.counts.consoleRecords.Load,
		Health: s.health, Visible: s.visibleTo, Groups: s.service.Groups, Credentials: s.newExpiryTracker()})
	s.service.Monitor = m
	forward.ConnectQueuePeers(s.broker, cluster)
	s.background.Go(func() { m.Run(s.lifetime) })
	s.background.Go(func() { m.RunExpiry(s.lifetime) })
	s.background.Go(func() { m.RunStalls(s.lifetime) })
	if s.router != nil {
		s.background.Go(func() { s.router.WatchLeaders(s.lifetime) })
	}
}

// servesConsole reports whether the client is the web console, whose reads are counted separately. It goes by the
// client's name, so it also works for a connection that another node forwards.
func (c *conn) servesConsole() bool {
	name := c.clientName.Load()
	return name != nil && strings.HasPrefix(*name, activity.ConsoleClient)
}

// visibleTo returns a predicate for the resources that a user may describe. This node or another one has authenticated
// the user.
func (s *Server) visibleTo(ctx context.Context, viewer monitor.Viewer) (monitor.Visible, error) {
	if !s.options.Auth {
		return func(access.Resource, string) bool { return true }, nil
	}
	g := gate.New(s.options.Guard, remoteSite{s}, &s.counts.authHashes)
	g.SetHost(viewer.Host)
	if err := s.assumeUser(ctx, g, cmp.Or(viewer.Principal, viewer.User)); err != nil {
		return nil, err
	}
	return func(on access.Resource, name string) bool { return g.View().Allows(on, name, protocol.RightDescribe) }, nil
}
