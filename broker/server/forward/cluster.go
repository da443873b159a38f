package forward

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// Cluster is what a server needs from the cluster it belongs to. Node ids are never 0.
type Cluster interface {
	LeaderIndex

	// ID is the cluster id.
	ID() uint64
	// Self is the id of this node.
	Self() uint64
	// Leader returns the node that serves a partition, or 0 if none is known.
	Leader(topic uint64, partition uint32) (node uint64)
	// MetaLeader returns the node that leads the metadata group, or 0 if none is known.
	MetaLeader() (node uint64)
	// Changed returns a channel that is closed at the next change of a leader or of a node's reachability.
	Changed() <-chan struct{}
	// Reachable reports whether the failure detector considers a node alive.
	Reachable(node uint64) bool
	// Dial opens an authenticated byte stream, which the other node passes to its server's ServeForwarded.
	Dial(ctx context.Context, node uint64) (net.Conn, error)
	// RoundTrip measures a request to a node on a connection that is open already.
	RoundTrip(ctx context.Context, node uint64) (time.Duration, error)
	// Sync returns when this node has applied every metadata change that was committed before the call.
	Sync(ctx context.Context) error
	// CaughtUp reports whether Sync has succeeded since this node started.
	CaughtUp() bool
	// Call runs the handler of op on a node, which may be this one. A *protocol.Error keeps its fields. NO_QUORUM
	// means that the request was not sent, UNKNOWN_OUTCOME that the node went down before it replied.
	Call(ctx context.Context, node uint64, op protocol.Opcode, request []byte) ([]byte, error)
	// Handle sets the handler of op. Handlers run concurrently and may block.
	Handle(op protocol.Opcode, handler func(ctx context.Context, request []byte) ([]byte, error))

	// Fitness returns the present state of this node. It waits for no disk.
	Fitness() Fitness
	// ElectionTimeout is the unit of the times after which a node or a connection counts as failed.
	ElectionTimeout() time.Duration

	// View returns this node's replica of a partition if it follows a leader, and otherwise nil. healthy is false if
	// there is no replica, or a damaged one.
	View(topic uint64, partition uint32) (v View, healthy bool)
	// Compacted returns the index after the last compacted segment of the replica.
	Compacted(topic uint64, partition uint32) (index uint64)
}

const (
	// Patience is how long a request waits for a leader before it is refused with NO_QUORUM.
	Patience = 2 * time.Second
	// syncTimeout bounds a Refresh.
	syncTimeout = 500 * time.Millisecond
	// startPatience is how long after its start a node makes logins wait for a metadata leader. It covers an election,
	// and is below the time that a connection has to authenticate.
	startPatience = 3 * time.Second
	// catchUpPatience is how long after its start a node that has a metadata leader refuses logins until it has caught up.
	catchUpPatience = 30 * time.Second
)

// Topic identifies a topic as this node knows it.
type Topic struct {
	Name       string
	ID         uint64
	Partitions uint32
}

// Leaderless is the refusal for a partition without a known leader.
func Leaderless(t Topic, partition uint32) error {
	return &protocol.Error{Code: protocol.NoQuorum, Detail: fmt.Sprintf("%s/%d has no leader that this node can reach", t.Name, partition),
		Hint: "see millrace cluster status"}
}

// errNoCoordinator is the refusal of group requests while the metadata group has no known leader.
var errNoCoordinator = &protocol.Error{Code: protocol.NoQuorum, Detail: "groups need the metadata leader, and this node can reach none",
	Hint: "see millrace cluster status"}

// Policy looks for a leader for at most Patience. A NOT_LEADER that outlasts it becomes NO_QUORUM.
func Policy(c Cluster) leadercall.Policy {
	return leadercall.Policy{Patience: Patience, Changed: c.Changed, GiveUp: func(last error) error {
		if errors.Is(last, protocol.NotLeader) {
			return &protocol.Error{Code: protocol.NoQuorum, Detail: "no leader was found: " + protocol.AsError(last).Detail}
		}
		return last
	}}
}

// policy returns the retry policy for the session's requests, which waits up to Patience for a leader. After Hurry, a
// request fails at once instead while this node is cut off from the majority, since waiting cannot help.
func (s *Session) policy() leadercall.Policy {
	p := Policy(s.router.cluster)
	p.Futile = func() bool { return s.hurried.Load() && s.router.Fitness() == CutOff }
	return p
}

// Refresh brings this node's metadata up to date if the metadata group answers promptly. Otherwise the node goes on
// with the copy it has, and the result is false.
func Refresh(ctx context.Context, c Cluster) (current bool) {
	if c.MetaLeader() == 0 {
		return false
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	return c.Sync(ctx) == nil
}

// RefreshForLogin is Refresh before a credential is checked. A node that has not caught up since its start may still
// hold revoked credentials and rights. It uses them only if it reaches no metadata leader within startPatience or cannot
// catch up within catchUpPatience, so that operators can log in without a quorum, and consumers can drain a full disk.
//
// Errors: NoQuorum while this node is catching up with a leader.
func RefreshForLogin(ctx context.Context, c Cluster, started time.Time) (current bool, err error) {
	behind := func() bool { return !c.CaughtUp() && time.Since(started) < catchUpPatience }
	starting, cancel := context.WithDeadline(ctx, started.Add(startPatience))
	defer cancel()
	// Just after the start, keep trying to sync with the metadata leader until this node has caught up.
	for behind() && starting.Err() == nil && c.Sync(starting) != nil {
		_ = concurrent.Sleep(starting, leadercall.Pause) // the loop checks the context
	}
	current = Refresh(ctx, c)
	if c.MetaLeader() != 0 && behind() {
		return false, &protocol.Error{Code: protocol.NoQuorum, Detail: "this node cannot check credentials, because it has not caught up with the cluster since it started",
			Hint: "try again, or use another node"}
	}
	return current, nil
}
