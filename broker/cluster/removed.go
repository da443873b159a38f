package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"slices"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// removedFile is an empty file that marks the directory of a former member.
const removedFile = "REMOVED"

// ErrRemoved is why a former member does not run.
var ErrRemoved = errors.New("this node was removed from its cluster; to use the machine again, delete the data directory and start with --join")

// refuseRemoved returns ErrRemoved for the directory of a node that knows of its removal.
func refuseRemoved(disk vfs.FS) error {
	if _, err := disk.Stat(removedFile); err == nil {
		return ErrRemoved
	}
	return nil
}

// watchMembership runs until the node is closed or learns that it was removed, in which case it stops the node.
// Meanwhile it introduces this node to the nodes that refuse it, which either admits it there or tells it of its
// removal.
func (n *Node) watchMembership() {
	for pause := n.options.ElectionTimeout / 4; ; pause = n.options.ElectionTimeout {
		wait, cancel := context.WithTimeout(n.life, pause)
		select {
		case <-n.roster.expelled:
			cancel()
			n.leave()
			return
		case <-wait.Done():
			cancel()
		}
		if n.life.Err() != nil {
			return
		}
		addrs := n.refusingAddrs()
		concurrent.Each(addrs, len(addrs), n.introduce)
	}
}

// leave stops a node that has learned of its removal. It marks the data directory first, so that the node does not
// start again. It tells Options.Removed whether the removal was expected, which it was if this node's metadata shows it
// as being removed or no longer lists it.
func (n *Node) leave() {
	err := sealed.WriteFile(n.options.Disk, removedFile)
	if err == nil {
		err = n.options.Disk.SyncDir(".")
	}
	if err != nil && !errors.Is(err, fs.ErrExist) { // the others tell it again at its next start
		n.log.Warn("cannot mark the data directory as that of a removed node", "error", err)
	}
	n.log.Warn(ErrRemoved.Error(), "cluster", fmt.Sprintf("%016x", n.ID()), "node", n.self.String())
	me := n.member(n.self)
	// An empty address means that the metadata does not list this node.
	n.options.Removed(me.Removing || me.Peer == "")
}

// refusingAddrs returns the addresses to which this node should introduce itself: those of the members that refuse it
// and, if it reaches no member at all, the seeds.
func (n *Node) refusingAddrs() (addrs []string) {
	otherMembers, up := 0, 0
	for _, node := range n.peers() {
		if node.ID == n.self {
			continue
		}
		otherMembers++
		if n.net.Up(node.ID) {
			up++
		} else if node.Peer != "" && errors.Is(n.net.Why(node.ID), protocol.Denied) {
			addrs = append(addrs, node.Peer)
		}
	}
	if otherMembers > 0 && up == 0 {
		addrs = append(addrs, n.options.Seeds...)
	}
	slices.Sort(addrs)
	return slices.Compact(addrs)
}

// introduce tells the node at addr who this node is, and merges its answer into the roster. A node can refuse a member
// for two reasons. Either it does not know the member, because it was down during the join and every member that it
// knows has left since. Or the member was removed while it was down, which the answer then says.
func (n *Node) introduce(addr string) {
	request, err := json.Marshal(meta.Node{ID: n.self, Peer: n.options.Peer})
	if err != nil {
		return
	}
	var answer memberList
	if reply, err := n.net.Introduce(n.life, addr, request); err == nil && json.Unmarshal(reply, &answer) == nil {
		n.updateRoster(answer, fromPeer)
	}
}

// serveIntroduction answers introduce. It tells a removed node of its removal. It adds any other node to the roster
// only while there is no metadata leader, since a leader would tell this node of every member.
func (n *Node) serveIntroduction(_ context.Context, from meta.NodeID, request []byte) ([]byte, error) {
	var node meta.Node
	if err := json.Unmarshal(request, &node); err != nil || node.ID != from {
		return nil, errMalformed
	}
	var answer memberList
	if slices.Contains(n.knownMembers().Removed, from) {
		answer.Removed = []meta.NodeID{from}
	} else if leader, _ := n.Leader(meta.Group); leader == 0 {
		n.updateRoster(memberList{Nodes: []meta.Node{node}}, fromPeer)
	}
	return json.Marshal(answer)
}
