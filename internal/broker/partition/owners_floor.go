package partition

import "github.com/millrace-mq/millrace/storage/offset"

// FenceOwners takes the partition from every owner whose epoch is below floor, the epoch above which the topic's
// owner epochs start. There are such owners only after a recovery or restore raised the floor: they may have read messages that
// were lost, and their successors' epochs may have been lost too.
func (p *Partition) FenceOwners(floor uint32) {
	c := &p.commits
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range c.table.Entries() {
		if epoch := ownerEpoch(e); epoch != 0 && epoch < floor {
			e.Own(offset.Owner{Epoch: floor})
		}
	}
}
