package health

import "fmt"

// Hold is a queue that is behind, and so holds back the retention or the compaction of its topic. It travels between
// nodes as JSON.
type Hold struct {
	Topic      string `json:"topic"`
	Queue      []byte `json:"queue"`                // a name need not be UTF-8
	Compaction bool   `json:"compaction,omitempty"` // otherwise retention
}

// DescribeHolds returns a notice for each of the first MaxNamed holds in the topics that named accepts. It leaves out
// the names of queues that namedQueue rejects. Only with whole does it mention holds in other topics.
func DescribeHolds(holds []Hold, named, namedQueue func(string) bool, whole bool) (list []string) {
	more := false
	for _, h := range holds {
		visible := named(h.Topic)
		if !visible || len(list) == MaxNamed {
			more = more || visible || whole
			continue
		}
		queue := "a queue"
		if namedQueue(string(h.Queue)) {
			queue = "queue " + string(h.Queue)
		}
		work := "retention"
		if h.Compaction {
			work = "compaction"
		}
		list = append(list, fmt.Sprintf("%s holds back the %s of topic %s; run its workers, or purge or delete it; see millrace topics show %s",
			queue, work, h.Topic, h.Topic))
	}
	if more {
		list = append(list, "queues that are not shown hold back compaction or retention")
	}
	return list
}
