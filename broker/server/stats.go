package server

import (
	"sync/atomic"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol"
)

// counts holds the server's counters and gauges.
type counts struct {
	heldWatches atomic.Int64 // JOB_WATCH requests in progress
	connBytes   atomic.Int64 // conn.idleBytes of the established connections

	accepted, refusedConns, legacyConns        atomic.Uint64
	handshakeErrors                            atomic.Uint64 // failed TLS handshakes
	acceptErrors                               atomic.Uint64
	cutSilent, cutStalled, throttled           atomic.Uint64
	reads, bytesIn, bytesOut                   atomic.Uint64
	authHashes                                 atomic.Uint64 // computed for SCRAM
	sendfileBytes, copyBytes                   atomic.Uint64 // bytes of delivered runs
	runs, refusedRuns                          atomic.Uint64
	loopRuns, loopPasses, loopStalls           atomic.Uint64
	loopConns                                  atomic.Int64 // gauge: connections in publish loops
	requests, refusedRequests                  atomic.Uint64
	followerBytes                              atomic.Uint64 // delivered from replicas that this node does not lead
	consoleRecords                             atomic.Uint64 // sent to activity.ConsoleClient
	delivers, writeLoops                       atomic.Uint64
	queueDelivers, queueMessages               atomic.Uint64
	slices                                     atomic.Uint64 // frames built from a part of a stored frame
	wide                                       atomic.Int64  // gauge: sockets with a wide backlog
	halfClosed                                 atomic.Int64  // gauge: half-closed legacy consumers that may wait for messages
	subscriptions, queueSubscriptions, handles atomic.Int64  // gauges; subscriptions includes queueSubscriptions
}

// Stats returns the counters of the process, the broker and the server.
func (s *Server) Stats() []protocol.Stat {
	c := &s.counts
	list := append(service.ProcessStats(), s.broker.Stats()...)
	if g := s.options.Guard; g != nil {
		list = append(list, g.Stats()...)
	}
	if r := s.router; r != nil {
		list = append(list, protocol.Stat{Name: "forward_links", Value: r.Links()}, protocol.Stat{Name: "cluster_forwarded_bytes", Value: r.Forwarded()},
			protocol.Stat{Name: health.StatUnfitToServe, Value: bit.Of[uint64](s.Unfit() != nil)},
			protocol.Stat{Name: "cluster_follower_read_bytes", Value: c.followerBytes.Load()},
			protocol.Stat{Name: "cluster_follower_reads_relayed", Value: r.Declined()})
	}
	if admin := s.service.Cluster; admin != nil {
		list = append(list, admin.Stats()...)
	}
	if s.inMemory > 0 {
		list = append(list, protocol.Stat{Name: "in_memory_bytes", Value: uint64(s.inMemory)})
	}
	list = append(list, s.credentials().Status().Stats()...)
	waiting, shed := s.logins.Stats()
	report, draining := s.health(), uint64(0)
	if p := s.options.Process; s.draining.Load() || p != nil && p.Draining() {
		draining = 1
	}
	return append(list,
		protocol.Stat{Name: "problems", Value: report.Total()},
		protocol.Stat{Name: "draining", Value: draining},
		protocol.Stat{Name: "connections", Value: uint64(s.connections())},
		protocol.Stat{Name: "connections_clients", Value: uint64(s.clientConnections())},
		protocol.Stat{Name: "connections_accepted", Value: c.accepted.Load()},
		protocol.Stat{Name: "connections_refused", Value: c.refusedConns.Load()},
		protocol.Stat{Name: "connections_legacy", Value: c.legacyConns.Load()},
		protocol.Stat{Name: "connections_cut_silent", Value: c.cutSilent.Load()},
		protocol.Stat{Name: "connections_cut_stalled", Value: c.cutStalled.Load()},
		protocol.Stat{Name: "connections_strangers", Value: uint64(max(0, s.handshaking.Load()))},
		protocol.Stat{Name: "logins_waiting", Value: uint64(waiting)},
		protocol.Stat{Name: "logins_shed", Value: shed},
		protocol.Stat{Name: "connections_wide", Value: uint64(c.wide.Load())},
		protocol.Stat{Name: "tls_handshake_errors", Value: c.handshakeErrors.Load()},
		protocol.Stat{Name: "auth_hashes", Value: c.authHashes.Load()},
		protocol.Stat{Name: "accept_errors", Value: c.acceptErrors.Load()},
		protocol.Stat{Name: "reads", Value: c.reads.Load()},
		protocol.Stat{Name: "bytes_in", Value: c.bytesIn.Load()},
		protocol.Stat{Name: "bytes_out", Value: c.bytesOut.Load()},
		protocol.Stat{Name: "bytes_sendfile", Value: c.sendfileBytes.Load()},
		protocol.Stat{Name: "bytes_copied", Value: c.copyBytes.Load()},
		protocol.Stat{Name: "bytes_buffered", Value: s.buffers.Total()},
		protocol.Stat{Name: "runs", Value: c.runs.Load()},
		protocol.Stat{Name: "runs_refused", Value: c.refusedRuns.Load()},
		protocol.Stat{Name: "loop_connections", Value: uint64(c.loopConns.Load())},
		protocol.Stat{Name: "loop_runs", Value: c.loopRuns.Load()},
		protocol.Stat{Name: "loop_passes", Value: c.loopPasses.Load()},
		protocol.Stat{Name: "loop_stalls", Value: c.loopStalls.Load()},
		protocol.Stat{Name: "requests", Value: c.requests.Load()},
		protocol.Stat{Name: "requests_refused", Value: c.refusedRequests.Load()},
		protocol.Stat{Name: "delivers", Value: c.delivers.Load()},
		protocol.Stat{Name: "pumps_started", Value: c.writeLoops.Load()},
		protocol.Stat{Name: "subscriptions", Value: uint64(max(0, c.subscriptions.Load()))},
		protocol.Stat{Name: "queue_deliveries", Value: c.queueDelivers.Load()},
		protocol.Stat{Name: "queue_messages_delivered", Value: c.queueMessages.Load()},
		protocol.Stat{Name: "queue_subscriptions", Value: uint64(max(0, c.queueSubscriptions.Load()))},
		protocol.Stat{Name: "queues_stalled_by_refusals", Value: uint64(len(s.service.Monitor.Stalls()))},
		protocol.Stat{Name: "groups", Value: uint64(s.groups.Len())},
		protocol.Stat{Name: "slices", Value: c.slices.Load()},
		protocol.Stat{Name: "backpressure_waits", Value: c.throttled.Load()},
	)
}

// health returns the broker's health report, completed with what only the server knows: how long ago its periodic check
// last ran, which certificates are invalid, and the problems of the cluster.
func (s *Server) health() health.Report {
	report := s.broker.Health()
	report.Beat = s.Beat()
	report.Certificates = s.credentials().Status().Problems()
	if admin := s.service.Cluster; admin != nil {
		report.Cluster = admin.Problems()
	}
	return report
}

// Unfit returns why clients should use another node of the cluster, or nil.
func (s *Server) Unfit() error {
	if s.router == nil {
		return nil
	}
	return s.router.Fitness().Err()
}

// clientConnections counts the connections of clients over TCP and HTTP. It leaves out those that other nodes and the
// HTTP API have opened, each of which serves many clients.
func (s *Server) clientConnections() int64 {
	s.mu.Lock()
	defer s.mu.Unlock()
	return int64(len(s.conns)-s.forwarded) + s.broker.Clients().HTTPConnections.Load()
}
