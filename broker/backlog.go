package broker

import "github.com/millrace-mq/millrace/protocol"

// Backlog measures the backlog of the partitions that this broker serves. If wait is not nil, it is called instead of
// blocking on a busy partition, and a false result leaves that partition out.
func (t *Topic) Backlog(wait func() bool) protocol.Backlog {
	total := protocol.Backlog{Share: t.Settings().BacklogShare(), Partition: protocol.AllPartitions}
	for _, p := range t.Partitions() {
		if b, ok := p.Backlog(wait); ok {
			total.Add(b)
		}
	}
	return total
}
