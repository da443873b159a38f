package forward

import (
	"context"
	"errors"
	"fmt"
	"net"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

// Cluster is what a server needs from the cluster it belongs to. Node ids are never 0.
type Cluster interface {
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
	// Sync returns when this node has applied every metadata change that was committed before the call.
	Sync(ctx context.Context) error
	// Call runs the handler of op on a node, which may be this one. A *protocol.Error keeps its fields. NO_QUORUM
	// means that the request was not sent, UNKNOWN_OUTCOME that the node went down before it replied.
	Call(ctx context.Context, node uint64, op protocol.Opcode, request []byte) ([]byte, error)
	// Handle sets the handler of op. Handlers run concurrently and may block.
	Handle(op protocol.Opcode, handler func(ctx context.Context, request []byte) ([]byte, error))
}

const (
	// Patience is how long a request waits for a leader before it is refused with NO_QUORUM.
	Patience = 2 * time.Second
	// retryPause separates attempts while the leader table names a node that does not serve the partition.
	retryPause = 20 * time.Millisecond
	// syncTimeout bounds a Refresh.
	syncTimeout = 500 * time.Millisecond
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

// Moved reports whether an attempt had no effect because it did not reach a leader.
func Moved(err error) bool {
	return errors.Is(err, protocol.NotLeader) || errors.Is(err, protocol.NoQuorum)
}

// Lost is Moved, or an unknown outcome. Requests that are safe to repeat are retried after it.
func Lost(err error) bool { return Moved(err) || errors.Is(err, protocol.UnknownOutcome) }

// Retry calls attempt until it returns an error that again does not accept, for at most Patience. It pauses between
// attempts until the leader table changes. A NOT_LEADER that outlasts Patience becomes NO_QUORUM.
func Retry(ctx context.Context, c Cluster, again func(error) bool, attempt func() error) error {
	return retry(ctx, c, again, attempt, func() bool { return false })
}

// retry is Retry that obeys Hurry.
func (s *Session) retry(ctx context.Context, again func(error) bool, attempt func() error) error {
	return retry(ctx, s.router.cluster, again, attempt, func() bool { return s.hurried.Load() && s.router.Fitness() == CutOff })
}

func retry(ctx context.Context, c Cluster, again func(error) bool, attempt func() error, futile func() bool) error {
	deadline := time.Now().Add(Patience)
	for {
		changed := c.Changed()
		err := attempt()
		if err == nil || !again(err) {
			return err
		}
		if !time.Now().Before(deadline) || futile() || !pause(ctx, changed) {
			if errors.Is(err, protocol.NotLeader) {
				return &protocol.Error{Code: protocol.NoQuorum, Detail: "no leader was found: " + protocol.AsError(err).Detail}
			}
			return err
		}
	}
}

// pause waits for a change or for retryPause. It returns false when ctx ends first.
func pause(ctx context.Context, changed <-chan struct{}) bool {
	t := time.NewTimer(retryPause)
	defer t.Stop()
	select {
	case <-changed:
	case <-t.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}

// Refresh brings this node's metadata up to date if the metadata group answers promptly. Otherwise the node goes on
// with the copy it has.
func Refresh(ctx context.Context, c Cluster) {
	if c.MetaLeader() == 0 {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, syncTimeout)
	defer cancel()
	_ = c.Sync(ctx) // best effort, as documented
}
