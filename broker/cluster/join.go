package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// joinPause separates rounds of asking the seeds.
const joinPause = time.Second

// Join makes an empty directory a member of the cluster at o.Seeds. It keeps asking until a seed accepts or refuses
// the node, or ctx ends. It can be repeated after a crash. After protocol.Exists, see Replace.
func Join(ctx context.Context, o Options) (err error) {
	o.complete()
	self, unlock, err := claimEmpty(o.Disk, "a broker that is joining a cluster")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, unlock()) }()
	return keepAsking(ctx, o, joinRequest{Node: meta.Node{ID: self, Peer: o.Peer, Zone: o.Zone}})
}

// keepAsking asks the seeds to add this node, once per joinPause, until one accepts, one refuses for good, or ctx ends.
func keepAsking(ctx context.Context, o Options, request joinRequest) error {
	for round := 0; ; round++ {
		if joined, err := askSeeds(ctx, o, o.Seeds, request, round); joined || err != nil {
			return err
		}
		replacesMember := request.Answers
		if !replacesMember && round%10 == 0 {
			o.Log.Info("this node has no data, and no cluster has admitted it. If it had data, mount its volume. " +
				"To found a new cluster, set cluster.bootstrap = on, or uninstall the Helm chart and install it again")
		}
		if concurrent.Sleep(ctx, joinPause) != nil {
			return ctx.Err()
		}
	}
}

// joinRequest is sent by a node with an empty directory, or with Rebuild by a member.
type joinRequest struct {
	meta.Node
	Bootstrap []string `json:"bootstrap,omitempty"` // the sender's seeds, if it takes part in Bootstrap
	Answers   bool     `json:"answers,omitempty"`   // the sender accepts connections at its address, so its claim can be checked
	Rebuild   bool     `json:"rebuild,omitempty"`   // the sender needs a new replica of the metadata

	IPs peer.IPs `json:"ips,omitempty"` // of the nodes of Bootstrap that the sender has heard from
}

// askSeeds asks each seed once to add this node, and makes the locked directory a member's if one accepts. It returns
// false without an error if the caller should ask again. An error is a final refusal. round only limits the logging.
func askSeeds(ctx context.Context, o Options, seeds []string, request joinRequest, round int) (joined bool, err error) {
	body, err := json.Marshal(request)
	if err != nil {
		return false, err
	}
	for reply := range peer.Join(ctx, o.peer(0, request.ID), seeds, body) {
		seed, err := reply.Addr, reply.Err
		if err == nil {
			f := new(bootstrapState)
			if err := json.Unmarshal(reply.Body, f); err != nil {
				return false, err
			}
			o.Log.Info("joined the cluster", "cluster", fmt.Sprintf("%016x", f.Cluster), "node", request.ID.String(), "through", seed)
			if err := enroll(o.Disk, f); err != nil {
				return true, err
			}
			return true, f.refuseOldCluster(request.ID)
		}
		// A definite refusal ends the join. After any other error, the next seed is asked.
		if refusal, ok := errors.AsType[*protocol.Error](err); ok && !refusal.Retriable() && refusal.Code != protocol.UnknownOutcome {
			return false, fmt.Errorf("cluster.join: %s: %w", seed, err)
		}
		if round%10 == 0 {
			level := slog.LevelWarn
			if round == 0 { // nodes that start together wait for each other
				level = slog.LevelInfo
			}
			o.Log.Log(ctx, level, "cannot join the cluster yet; trying again every second", "through", seed, "error", err)
		}
	}
	return false, nil
}

// serveJoin adds the requesting node to the cluster, and replies with the bootstrap state for its directory. The node
// may replace a dead member that had its address. A copy of a member's data directory is refused, because two processes
// would then vote as one replica.
func (n *Node) serveJoin(ctx context.Context, from meta.NodeID, body []byte) ([]byte, error) {
	var request joinRequest
	if err := json.Unmarshal(body, &request); err != nil || request.ID != from {
		return nil, errMalformed
	}
	if err := n.Sync(ctx); err != nil {
		return nil, err
	}
	node := request.Node
	if request.Rebuild { // the sender is a member already, and needs a new replica of the metadata
		return n.serveRebuild(ctx, node.ID)
	}
	replaces, err := n.predecessor(ctx, &request)
	if err != nil {
		return nil, err
	}
	for _, m := range n.Nodes() {
		if m.ID == node.ID && n.net.Up(m.ID) {
			return nil, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("member %s is running, and this data directory is a copy of its own", m.ID), Hint: "join with an empty directory"}
		}
	}
	if err := n.Propose(ctx, meta.Command{AddNode: &meta.AddNode{Node: node, Replaces: replaces}}); err != nil {
		return nil, err
	}
	if replaces != 0 {
		n.log.Warn("a node with an empty data directory takes over the replicas of the member that had its address", "node", node.ID.String(), "replaces", replaces.String(), "addr", node.Peer)
	}
	_, reached := n.upgrade.levels()
	f := bootstrapState{Cluster: n.ID(), Genesis: n.bootstrap.Genesis, Level: n.Level(), Reached: reached}
	n.read(func(s *meta.State) {
		group := s.Group()
		r, _ := group.On(node.ID)
		f.Replica, f.Members, f.Access = r.ID, s.Nodes(), s.Access()
	})
	// The first members have the lowest replica IDs, and never have to join.
	if f.Replica <= uint64(len(f.Genesis.Nodes)) {
		return nil, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("this data directory is an old copy of that of member %s", node.ID), Hint: "join with an empty directory"}
	}
	return json.Marshal(f)
}
