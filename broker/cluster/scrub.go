package cluster

import (
	"cmp"
	"encoding/json"
	"errors"
	"io/fs"
	"slices"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/sealed"
)

const (
	scrubRate  = 16 << 20         // bytes per second
	scrubDelay = 5 * time.Second  // before the first sweep, so that elections and catching up come first
	scrubPause = time.Millisecond // between replicas

	// scrubSaveInterval separates the writes of scrubFile. A shorter sweep writes nothing.
	scrubSaveInterval = 10 * time.Second

	// fileCheckInterval separates the checks for files that have disappeared, unless the scrub is more frequent.
	fileCheckInterval = time.Minute
)

// The sealed file that holds a scrubPosition as JSON. It can be deleted.
const (
	scrubFile    = "SCRUB"
	scrubKind    = "scrub"
	scrubVersion = 1
)

// scrubPosition is the next frame of a sweep, which takes the replicas in the order of their IDs. The zero value is the
// beginning of a sweep.
type scrubPosition struct {
	meta.PartitionID
	Index  uint64 `json:"index"`
	Offset uint64 `json:"offset"`
}

// scrubCounts are the scrub's totals since the node started.
type scrubCounts struct{ passes, bytes atomic.Uint64 }

// scrub reads all replicas on this node once per interval, to find damage before a failover needs the data. It first
// finishes the sweep that the last stop interrupted. groups are the replicas that the node started with.
func (n *Node) scrub(groups []*replica.Group) {
	interval := n.options.ScrubInterval
	if interval <= 0 || concurrent.Sleep(n.life, scrubDelay) != nil {
		return
	}
	if from := n.loadScrubPosition(); from != (scrubPosition{}) {
		n.scrubFrom(from, groups)
		groups = n.raft.Groups()
	}
	for ; ; groups = n.raft.Groups() {
		next := time.Now().Add(interval)
		n.scrubFrom(scrubPosition{}, groups)
		if concurrent.Sleep(n.life, time.Until(next)) != nil || n.life.Err() != nil {
			return
		}
	}
}

// scrubFrom runs a sweep from a position to its end, or until the node is closed. It saves its position now and then,
// so that a node that restarts often still gets through all replicas.
func (n *Node) scrubFrom(from scrubPosition, groups []*replica.Group) {
	slices.SortFunc(groups, func(a, b *replica.Group) int { return meta.ComparePartitions(a.ID(), b.ID()) })
	savedAt, positionSaved := time.Now(), from != scrubPosition{}
	reached := func(id meta.PartitionID, next storage.End) {
		if time.Since(savedAt) >= scrubSaveInterval {
			n.saveScrubPosition(scrubPosition{id, next.Index, next.Offset})
			savedAt, positionSaved = time.Now(), true
		}
	}
	for _, g := range groups {
		var at storage.End
		if order := meta.ComparePartitions(g.ID(), from.PartitionID); order < 0 {
			continue
		} else if order == 0 {
			at = storage.End{Index: from.Index, Offset: from.Offset}
		}
		_ = n.checkCheckpoints(g) // the replica reports it
		g.Scrub(n.life, at, cmp.Or(n.options.ScrubRate, scrubRate), func(next storage.End, size int) {
			n.scrubbed.bytes.Add(uint64(size))
			reached(g.ID(), next)
		})
		if concurrent.Sleep(n.life, scrubPause) != nil {
			return
		}
	}
	n.scrubbed.passes.Add(1)
	if positionSaved { // the sweep is complete, so a restart must not resume it
		n.saveScrubPosition(scrubPosition{})
	}
}

// loadScrubPosition returns where the last sweep stopped. If that is unknown, the scrub begins again.
func (n *Node) loadScrubPosition() (p scrubPosition) {
	body, _, err := sealed.ReadEither(n.options.Disk, scrubFile, scrubKind, scrubVersion)
	if err == nil {
		err = json.Unmarshal(body, &p)
	}
	if err == nil {
		return p
	}
	if !errors.Is(err, fs.ErrNotExist) {
		n.log.Warn("the scrub begins again, because its position cannot be read", "file", scrubFile, "error", err)
		n.saveScrubPosition(scrubPosition{})
	}
	return scrubPosition{}
}

// saveScrubPosition stores how far the scrub has got, so that it continues there after a restart. A failure is only
// logged, since it merely causes some data to be read again.
func (n *Node) saveScrubPosition(p scrubPosition) {
	body, err := json.Marshal(p)
	if err == nil {
		err = sealed.Write(n.options.Disk, scrubFile, scrubKind, scrubVersion, body)
	}
	if err != nil {
		n.log.Warn("cannot store the position of the scrub; after a restart it continues from an earlier one", "file", scrubFile, "error", err)
	}
}

func (n *Node) scrubStats() []protocol.Stat {
	return []protocol.Stat{
		{Name: "cluster_scrub_passes", Value: n.scrubbed.passes.Load()},
		{Name: "cluster_scrubbed_bytes", Value: n.scrubbed.bytes.Load()},
	}
}

// checkFiles periodically checks that the files of every replica still exist, until the node is closed. That is much
// cheaper than the scrub, which reads them, so a deleted file is noticed well before a failover needs it.
func (n *Node) checkFiles() {
	interval := min(fileCheckInterval, cmp.Or(n.options.ScrubInterval, fileCheckInterval))
	for concurrent.Sleep(n.life, interval) == nil {
		for _, g := range n.raft.Groups() {
			g.CheckFiles()
			if concurrent.Sleep(n.life, scrubPause) != nil {
				return
			}
		}
	}
}
