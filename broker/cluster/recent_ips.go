package cluster

import (
	"encoding/json"
	"errors"
	"io/fs"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// The PEERS file is a sealed file whose body is storedIPs as JSON. In a rolling restart, DNS may still have the old
// addresses of all other nodes when the last one starts, and none of them knows that one's new address. The file only
// saves the wait for DNS, so a node also runs without it.
const (
	peersFile        = "PEERS"
	peersFileKind    = "peers"
	peersFileVersion = 1
)

// storedIPs is the body of the PEERS file.
type storedIPs struct {
	At  time.Time `json:"at"` // when it was written
	IPs peer.IPs  `json:"ips"`
}

// loadRecentIPs adds the addresses in the PEERS file to those that the node dials, unless the file is old. DNS knows
// better by then, and a disk that was restored elsewhere must not lead its node to the original cluster.
func (o *Options) loadRecentIPs() {
	var stored storedIPs
	body, _, err := sealed.ReadEither(o.Disk, peersFile, peersFileKind, peersFileVersion)
	if err == nil {
		err = json.Unmarshal(body, &stored)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		o.Log.Warn("cannot read the other nodes' recent IP addresses; only DNS is used", "error", err)
	}
	if time.Since(stored.At).Abs() < peer.RecentLife {
		o.recent.Add(stored.IPs)
	}
}

// storeRecentIPs replaces the PEERS file, unless there is nothing to store.
func (o *Options) storeRecentIPs() {
	ips := o.recent.All()
	if len(ips) == 0 {
		return
	}
	body, err := json.Marshal(storedIPs{At: time.Now().UTC(), IPs: ips})
	if err == nil {
		err = sealed.Write(o.Disk, peersFile, peersFileKind, peersFileVersion, body)
	}
	if err != nil {
		o.Log.Warn("cannot store the other nodes' recent IP addresses; the next start may wait for DNS", "error", err)
	}
}

// keepRecentIPs stores the addresses whenever a node has a new one, until this node is closed.
func (n *Node) keepRecentIPs() {
	for {
		select {
		case <-n.options.recent.Changed():
			n.options.storeRecentIPs()
		case <-n.life.Done():
			return
		}
	}
}
