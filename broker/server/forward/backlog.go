package forward

import "github.com/millrace-mq/millrace/protocol"

// topicBacklog executes TOPIC_BACKLOG by adding up the answers of the topic's leaders.
func (q *request) topicBacklog() (Result, error) {
	shares, err := gather[protocol.Backlog](q, nil, q.sameArgs)
	if err != nil {
		return Result{}, err
	}
	total := shares[0].reply
	for _, s := range shares[1:] {
		total.Add(s.reply)
	}
	return result(&total, 0)
}
