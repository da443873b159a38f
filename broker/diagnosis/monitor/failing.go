package monitor

import (
	"bytes"
	"cmp"
	"slices"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/broker/diagnosis/health"
)

// localFailing lists the groups that failing records hold up, once for each topic, if this node coordinates them.
func (m *Monitor) localFailing() (list []health.FailingGroup) {
	for name, records := range m.options.Groups.AllFailing() {
		slices.SortFunc(records, activity.LongestFailingFirst)
		byTopic := map[string]int{} // indexes in list
		for _, r := range records {
			if i, listed := byTopic[r.Topic]; listed {
				list[i].Others++
				continue
			}
			byTopic[r.Topic] = len(list)
			list = append(list, health.FailingGroup{Group: []byte(name), Record: r})
		}
	}
	return distinctFailing(list)
}

// distinctFailing sorts by group and topic, and keeps the first report of each. After a failover there can be two,
// because the former coordinator's has not expired yet.
func distinctFailing(list []health.FailingGroup) []health.FailingGroup {
	compare := func(a, b health.FailingGroup) int {
		return cmp.Or(bytes.Compare(a.Group, b.Group), cmp.Compare(a.Record.Topic, b.Record.Topic))
	}
	slices.SortStableFunc(list, compare)
	return slices.CompactFunc(list, func(a, b health.FailingGroup) bool { return compare(a, b) == 0 })
}

// visibleFailing removes the records of topics that are not shown, and the errors in those that may not be read,
// because an error can quote its record.
func visibleFailing(list []activity.FailingRecord, shown func(string) bool, rights Rights) []activity.FailingRecord {
	list = slices.DeleteFunc(list, func(r activity.FailingRecord) bool { return !shown(r.Topic) })
	for i := range list {
		if !rights.Readable(list[i].Topic) {
			list[i].Error = ""
		}
	}
	return list
}
