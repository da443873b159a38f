package backupfile

import (
	"fmt"
	"maps"
	"slices"
)

// Gaps returns warnings about what a backup file may lack if it was made from the replicas of one surviving node,
// without the rest of its cluster. It returns nothing for other backup files.
func (h *Head) Gaps(partitions []PartitionCopy) []string {
	if !h.Survivor {
		return nil
	}
	notes := []string{"the archive is one node's copy: each partition may lack its last acknowledged messages, or hold unacknowledged ones",
		"the partitions were not copied at the same point, so a committed transaction may have only a part of its messages and offsets"}
	empty := map[string][]int{}
	for _, p := range partitions {
		if p.Segments == 0 {
			empty[p.Topic] = append(empty[p.Topic], p.Partition)
		}
	}
	for _, topic := range slices.Sorted(maps.Keys(empty)) {
		notes = append(notes, fmt.Sprintf("%s: the partitions %v are empty, because that node had no data of them", topic, empty[topic]))
	}
	return notes
}
