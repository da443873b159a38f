package health

import "github.com/millrace-mq/millrace/internal/message/activity"

// DescribeTransactions returns a notice for each of the first MaxNamed transactions in the topics that named accepts. It
// leaves out the transactional IDs that namedID rejects. Only with whole does it mention those in other topics.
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
