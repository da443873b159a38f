package sim

import (
	"context"
	"maps"
	"path"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// convergenceTime is how long replicas may take to copy what their leader has rewritten or removed.
const convergenceTime = 2 * time.Minute

// compareReplicas requires that the replicas of each partition come to have the same size. Clients read only one of them,
// so it measures the files.
func (c *simCluster) compareReplicas(context.Context) error {
	if len(c.members()) < 2 {
		return nil
	}
	differing := c.replicaSizes()
	for end := c.run.Now() + convergenceTime; ; c.pass(1100 * time.Millisecond) { // out of step with schedules that publish
		now := c.replicaSizes()
		for dir := range differing {
			differing[dir] = now[dir]
		}
		maps.DeleteFunc(differing, func(_ string, sizes model.ReplicaSizes) bool { return sizes.Agree() })
		if len(differing) == 0 || c.run.Now() >= end {
			break
		}
	}
	for _, dir := range slices.Sorted(maps.Keys(differing)) {
		c.run.Report(differing[dir].Check(dir))
	}
	return nil
}

// replicaSizes measures each partition, by its directory.
func (c *simCluster) replicaSizes() map[string]model.ReplicaSizes {
	sizes := map[string]model.ReplicaSizes{}
	for _, n := range c.members() {
		bytes := map[string]int64{}
		for _, name := range segmentsOf(n.Disk) {
			bytes[path.Dir(name)] += frameBytes(n.Disk, name)
		}
		for dir, size := range bytes {
			sizes[dir] = append(sizes[dir], model.ReplicaSize{Node: n.String(), Bytes: size})
		}
	}
	return sizes
}

// frameBytes returns the size of a segment without the space that is allocated ahead. It leaves checksums to checkFiles.
func frameBytes(disk vfs.FS, segment string) (bytes int64) {
	content, _ := sealed.ReadFile(disk, segment) // it may have been removed
	for {
		rest := content[bytes:]
		size, err := protocol.SizeStored(rest, protocol.MaxDataFrame)
		if err != nil || size == 0 || size > len(rest) { // the end of the frames
			return bytes
		}
		bytes += int64(size)
	}
}
