package health

import (
	"fmt"

	"github.com/millrace-mq/millrace/internal/safetext"
	"github.com/millrace-mq/millrace/protocol/activity"
)

// DescribeStalls words the notices that a queue makes no progress because its workers' requests are refused, up to
// MaxNamed of them. named and namedQueue say which topics and queues the reader may see. A last notice says that there
// are more; hidden queues count for it only if whole says that the reader may know about the whole broker.
func DescribeStalls(stalls []activity.NamedQueue, named, namedQueue func(string) bool, whole bool) (list []string) {
	more := false
	for _, q := range stalls {
		visible := named(q.Topic) && namedQueue(q.Name)
		if !visible || len(list) == MaxNamed {
			more = more || visible || whole
			continue
		}
		list = append(list, fmt.Sprintf("queue %q of topic %s is stalled: no job has finished since a %s was refused with %s; see millrace queues show %s %s",
			q.Name, q.Topic, q.Refusal.Of, q.Refusal.Cause(), q.Topic, safetext.ShellWord(q.Name)))
	}
	if more {
		list = append(list, "refusals have stalled queues that are not shown")
	}
	return list
}
