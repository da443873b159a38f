package monitor

import (
	"github.com/millrace-mq/millrace/broker/partition/cron"
)

// checkSchedule marks the blocked schedules among the problems of an overview.
const checkSchedule = "schedule"

// localBlockedSchedules lists the topics in which this node runs a recurring schedule that cannot publish.
func (m *Monitor) localBlockedSchedules() (topics []string) {
	for _, t := range m.options.Broker.Topics() {
		if parts := t.Partitions(); len(parts) > 0 {
			if _, blocked := parts[cron.Partition].Cron().Counts(); blocked > 0 {
				topics = append(topics, t.Name())
			}
		}
	}
	return topics
}
