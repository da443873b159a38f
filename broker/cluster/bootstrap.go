package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

// reportLife is how long a request to join counts as proof that its sender's directory is empty.
const reportLife = 15 * joinPause

// publishPause is how long a node with a host name waits before it looks up the others. Kubernetes publishes a pod's
// name shortly after the pod has started, and DNS remembers for 30 s that a name did not exist. After this pause, at
// least the node that started first can be found, and it passes on the addresses of the others.
const publishPause = 3 * time.Second

// Bootstrap is Join for nodes that all list each other in o.Seeds, in the same order, and that may have no cluster
// yet. The first of the list founds one once every other has asked to join it, which only a node with an empty
// directory does. A node that is a member or cannot be reached therefore prevents a second cluster.
//
// prepare is called just before founding, with the directory locked, and may create users. Bootstrap answers the
// other nodes on l, and closes it.
func Bootstrap(ctx context.Context, o Options, l net.Listener, prepare func() error) (err error) {
	o.complete()
	if !slices.Contains(o.Seeds, o.Peer) {
		return errors.Join(fmt.Errorf("cluster.bootstrap: this node's address %s is not in cluster.join (%s); add it on all nodes, or correct cluster.advertise_peer",
			o.Peer, strings.Join(o.Seeds, ",")), l.Close())
	}
	self, unlock, err := claimEmpty(o.Disk, "a broker that is joining a cluster")
	if err != nil {
		return errors.Join(err, l.Close())
	}
	defer func() { err = errors.Join(err, unlock()) }()

	otherSeeds := slices.DeleteFunc(slices.Clone(o.Seeds), func(addr string) bool { return addr == o.Peer })
	empty := &emptyNodes{list: o.Seeds, recent: o.recent, heard: map[string]time.Time{}}
	answering := o.peer(0, self)
	answering.Seeds = nil // without a cluster there are no members to look for
	network := peer.New(answering)
	network.OnJoin(empty.serveJoin)
	network.Start(l)
	defer network.Close()

	if peer.IsName(o.Peer) && concurrent.Sleep(ctx, publishPause) != nil {
		return ctx.Err()
	}
	defer o.storeRecentIPs() // for the member that this node becomes

	request := joinRequest{Node: meta.Node{ID: self, Peer: o.Peer, Zone: o.Zone}, Bootstrap: o.Seeds, Answers: true}
	for round := 0; ; round++ {
		// Join a cluster if one exists. Otherwise the first node of the list founds one, once all others have reported.
		// Reports are counted before asking, so that the founder's last requests tell every node all addresses.
		missing := empty.unheard(otherSeeds)
		request.IPs = o.recent.All()
		if joined, err := askSeeds(ctx, o, otherSeeds, request, round); joined || err != nil {
			return err
		}
		if o.Peer == o.Seeds[0] {
			if len(missing) == 0 && len(empty.unheard(otherSeeds)) == 0 { // a report can expire while the seeds are asked
				return foundAlone(o, self, prepare)
			}
			if round%10 == 0 {
				o.Log.Info("this node founds a cluster once all others have reported an empty directory", "waiting_for", strings.Join(missing, ","))
			}
		}
		if concurrent.Sleep(ctx, joinPause) != nil {
			return ctx.Err()
		}
	}
}

// foundAlone makes a locked directory without topics the only member of a new cluster, which the other nodes then join.
// It calls prepare first, so that users which prepare creates become the cluster's users. The node's ID becomes the
// cluster's ID.
func foundAlone(o Options, self meta.NodeID, prepare func() error) (err error) {
	if err := prepare(); err != nil {
		return err
	}
	f := bootstrapState{Cluster: uint64(self), Replica: 1, Level: o.Build.Level, Reached: meta.BaseLevel, Genesis: meta.Genesis{Nodes: []meta.Node{{ID: self}}}}
	if f.Genesis.Access, err = readAccess(o.Disk); err != nil {
		return err
	}
	if err := enroll(o.Disk, &f); err != nil {
		return err
	}
	o.Log.Info("founded a cluster", "cluster", self.String())
	return nil
}

// emptyNodes records which nodes of a bootstrap list have asked to join.
type emptyNodes struct {
	list   []string
	recent *peer.RecentIPs

	mu    sync.Mutex
	heard map[string]time.Time // the last request from each address of list; guarded by mu
}

// serveJoin answers a request to join while this node has no cluster itself. It always tells the sender to ask again,
// but notes the request as proof that the sender's directory is empty. A node with another bootstrap list does not
// count, because it may found a cluster itself or report to another founder.
func (e *emptyNodes) serveJoin(_ context.Context, from meta.NodeID, body []byte) ([]byte, error) {
	var request joinRequest
	if err := json.Unmarshal(body, &request); err != nil || request.ID != from {
		return nil, errMalformed
	}
	if !slices.Equal(request.Bootstrap, e.list) {
		return nil, &protocol.Error{Code: protocol.NoQuorum, Detail: "that node has no cluster yet, and founding one needs cluster.bootstrap = on and the same cluster.join on all nodes; it has " + strings.Join(e.list, ",")}
	}
	e.recent.Add(request.IPs)
	e.mu.Lock()
	defer e.mu.Unlock()
	if slices.Contains(e.list, request.Peer) {
		e.heard[request.Peer] = time.Now()
	}
	return nil, &protocol.Error{Code: protocol.NoQuorum, Detail: "that node has no cluster yet"}
}

// unheard returns the addresses from which no request to join has arrived within reportLife. The first node of the list
// founds the cluster only when there are none, because a silent node may already belong to one.
func (e *emptyNodes) unheard(addrs []string) []string {
	e.mu.Lock()
	defer e.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(addrs), func(addr string) bool { return time.Since(e.heard[addr]) < reportLife })
}
