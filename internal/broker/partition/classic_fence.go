package partition

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/broker/seam"
	"github.com/millrace-mq/millrace/protocol"
)

// FenceByRosters makes the partitions refuse commits that bypass the coordinator of a running classic group.
func FenceByRosters(rt *Runtime, store seam.RosterStore) { rt.rosters.Store(&store) }

// checkNotClassic refuses a commit in a partition that a classic group may be reading. Such a group writes no OWNER
// records, so epochs do not protect it. No lock of the partition may be held.
func (p *Partition) checkNotClassic(group string) error {
	store := p.rt.rosters.Load()
	if store == nil || !(*store).Roster(group).Reads(p.topic.Name()) || p.GroupState(group).Owner.Member != 0 {
		return nil
	}
	return &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("group %q has Kafka members that use a custom assignor", group),
		Hint: "use another group, or stop those members"}
}
