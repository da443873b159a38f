package health

import "github.com/millrace-mq/millrace/protocol/activity"

// DescribeTransactions words the notices that an open transaction delays readers, up to MaxNamed of them. named and
// namedID say which topics and transactional IDs the reader may see. A last notice says that there are more; hidden
// topics count for it only if whole says that the reader may know about the whole broker.
func DescribeTransactions(open []activity.OpenTransaction, named, namedID func(string) bool, whole bool) (list []string) {
	more := false
	for _, t := range open {
		visible := named(t.Topic)
		if !visible || len(list) == MaxNamed {
			more = more || visible || whole
			continue
		}
		t.HideID(namedID)
		list = append(list, t.String()+"; see millrace transactions ls --topic "+t.Topic)
	}
	if more {
		list = append(list, "open transactions that are not shown delay the readers of their partitions")
	}
	return list
}
