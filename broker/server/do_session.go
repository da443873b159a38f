package server

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// doHello serves HELLO, the first request of a connection. It checks the protocol version, records which features the
// client has, and replies with the server's features and limits. If the client needs no AUTH, the handshake is
// complete. A cluster node also tells the client whether it is unfit, so that the client can choose another.
func doHello(c *conn, r *request) (message, error) {
	if c.helloDone {
		return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "HELLO was already sent"}
	}
	var m protocol.Hello
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	if m.MinVersion > protocol.Version || m.MaxVersion < protocol.Version {
		return nil, &protocol.Error{Code: protocol.Unsupported,
			Detail: fmt.Sprintf("versions %d to %d requested; this broker supports %d", m.MinVersion, m.MaxVersion, protocol.Version)}
	}
	if err := c.admitClient(m.Client); err != nil {
		return nil, err
	}
	name := service.Printable(m.Client + " " + m.ClientVersion)
	c.clientName.Store(&name)
	// Record what the client can do.
	c.maxFrame = m.MaxFrame
	c.features = m.Features
	c.closesAfterGoAway.Store(m.Features&protocol.FeatureLeave != 0)
	c.decompresses.Store(m.Features&protocol.FeatureCompress != 0)
	c.readsLZ4.Store(m.Features&protocol.FeatureLZ4 != 0)
	c.readsKafka.Store(m.Features&protocol.FeatureKafka != 0)
	c.wantsGrowth.Store(m.Features&protocol.FeatureGrowth != 0)
	c.mayRest.Store(m.Features&protocol.FeatureRest != 0)
	c.delayHello(r)
	o := &c.server.options
	// The user or its password may be newer than this node's table of users, so the table is refreshed before the login.
	if c.gate != nil && c.cluster != nil {
		current, err := forward.RefreshForLogin(c.server.lifetime, o.Cluster, c.server.start)
		if err != nil {
			return nil, err
		}
		c.cluster.staleLogin = !current
	}
	c.helloDone = true // AUTH is refused until here
	// The optional features are offered only to a client that asks for them.
	const optional = protocol.FeatureCompress | protocol.FeatureLZ4 | protocol.FeatureKafka | protocol.FeatureGrowth |
		protocol.FeatureRest | protocol.FeatureTaggedFields
	offered := features | m.Features&optional
	// Without auth, or with a client certificate or an in-process identity, no AUTH is needed.
	known := c.gate == nil
	if !known {
		c.gate.SetHost(c.findHost(m.Client))
		var err error
		if known, err = c.authByTransport(m.Client); err != nil {
			return nil, err
		}
	}
	if known {
		c.markEstablished()
	} else {
		offered |= protocol.FeatureAuth
	}
	reply := &protocol.HelloReply{
		Version: protocol.Version, Features: offered, MaxFrame: protocol.MaxDataFrame, MaxControl: protocol.MaxControlFrame, MaxRun: c.server.offeredRun(),
		PingMillis: uint32(o.Ping.Milliseconds()), NodeID: c.server.broker.NodeID(), Clock: uint64(c.server.broker.Now()),
		Server: o.Name, ServerVersion: o.Version,
	}
	// A cluster node reports the cluster's ID as its node ID, because group members drop their partitions when that ID
	// changes.
	if o.Cluster != nil {
		reply.NodeID = o.Cluster.ID()
		reply.Features |= protocol.FeatureFollower
		reply.Cluster = fmt.Sprintf("%016x", reply.NodeID)
		reply.Features |= protocol.FeatureRoutes
		if c.server.router.Fitness() != forward.Fit {
			reply.Features |= m.Features & protocol.FeatureUnfit
		}
	}
	return reply, nil
}

// features are the HELLO features that this server always offers.
const features = protocol.FeaturePressure | protocol.FeatureProducer | protocol.FeatureDelay | protocol.FeatureExpire | protocol.FeatureLanes | protocol.FeatureQueues | protocol.FeatureGroups | protocol.FeatureLeave | protocol.FeaturePool | protocol.FeatureTransactions | protocol.FeatureIDs | protocol.FeatureMonotonicCommit |
	protocol.FeatureTopicLabels | protocol.FeatureUserThrottle | protocol.FeaturePartial | protocol.FeatureBind | protocol.FeatureProducerClose | protocol.FeatureAttempts | protocol.FeatureJobControl |
	protocol.FeatureFilters | txn.FeatureIsolation | flow.Feature | txn.Feature

// doOpen serves OPEN, which gives the client a handle: a number by which later frames name a partition. It creates a
// missing topic unless the request or the broker's policy forbids that. If another node leads the partition, it is
// opened there, and the response follows later.
func doOpen(c *conn, r *request) (message, error) {
	var m protocol.Open
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	if unknown := m.Flags &^ protocol.OpenNoCreate; unknown != 0 {
		return nil, service.UnknownFlags(unknown, "OPEN's arguments")
	}
	if err := c.mayOpen(); err != nil {
		return nil, err
	}
	obtain := c.session().Obtain
	if m.Flags&protocol.OpenNoCreate != 0 {
		obtain = c.server.broker.Topic
	}
	t, err := obtain(string(r.key))
	if err != nil {
		return nil, err
	}
	p, err := t.Partition(m.Partition)
	if c.mayForward() && notLeader(err) {
		c.openRemote(r, t, m.Partition)
		return nil, nil
	}
	if err != nil {
		return nil, err
	}
	return c.withSettings(t, c.openReply(c.addHandle(c.freeHandle(), p).id, p)), nil
}

// mayOpen refuses another handle if the connection or the server has too many, or memory is short. On a cluster node it
// first removes the handles of former leaders, which clients do not close.
func (c *conn) mayOpen() error {
	if c.cluster != nil {
		c.sweepHandles()
	}
	if err := c.admitGrowth(); err != nil {
		return err
	}
	return checkQuota("handles", len(c.handles), c.server.limits.Load().Handles, c.server.counts.handles.Load(), int64(c.server.options.AllHandles))
}

// freeHandle returns a handle number that is not in use.
func (c *conn) freeHandle() uint32 {
	for c.nextHandle++; c.nextHandle == 0 || c.handles[c.nextHandle] != nil; c.nextHandle++ {
	}
	return c.nextHandle
}

// addHandle registers a handle under id. p is nil while the partition's leader is unknown or another node.
func (c *conn) addHandle(id uint32, p *broker.Partition) *handle {
	if c.handles == nil {
		c.handles = make(map[uint32]*handle)
	}
	d := &handle{conn: c, id: id, part: p}
	d.waiter.Wake = d.wake
	c.handles[id] = d
	c.numHandles.Add(1)
	c.server.counts.handles.Add(1)
	return d
}

// dropHandle removes a handle from the connection and from the counts, and clears the cache of the last handle used. A
// second call does nothing.
func (c *conn) dropHandle(d *handle) {
	if c.handles[d.id] != d {
		return
	}
	delete(c.handles, d.id)
	c.lastHandle = nil
	c.numHandles.Add(-1)
	c.server.counts.handles.Add(-1)
}

// openReply returns the response to OPEN for a partition that this node leads. Its Floor field is the topic's minimum
// durability.
func (c *conn) openReply(handle uint32, p *broker.Partition) *protocol.OpenReply {
	t := p.Topic()
	s := t.Settings()
	return &protocol.OpenReply{Handle: handle, Partitions: uint32(len(t.Partitions())), Floor: c.reportedLevel(c.ackLevel(s.MinDurability, s.ReplicaAck == protocol.ReplicaAckLeader)), MaxMessage: s.MaxMessageBytes,
		Epoch: p.PartLog().Epoch(), Start: p.PartLog().StreamStart(), End: p.Reader().Stretch(false).End()}
}

// doClose closes a handle. Its subscriptions end, and its appended runs are still acknowledged.
func doClose(c *conn, r *request) (message, error) {
	if err := service.NoArgs(r.opcode, r.args); err != nil {
		return nil, err
	}
	d, err := c.lookupHandle(r)
	if err != nil {
		return nil, err
	}
	c.dropMatching(func(s *subscription) bool { return s.handle == d })
	c.endUnsubscribed(func(s *subscription) bool { return s.handle == d })
	c.dropHandle(d)
	return nil, nil
}
