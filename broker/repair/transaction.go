package repair

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol/txn"
)

// anyTopic stands for every topic in the advice after a loss in the coordinators.
const anyTopic = "TOPIC"

// TopicsInDoubt returns the topics in which the repair may leave a producer's transaction without its end. Only a replay
// of their logs can tell, so the broker names the transactions. It returns none if no producer has ever had one.
func (p *Plan) TopicsInDoubt() (topics []string) {
	if _, _, err := p.topicDirs([]string{txn.Topic}); err != nil {
		return nil
	}
	for _, f := range p.Findings {
		switch {
		case f.Partition == nil || f.Manual:
		case f.Topic == txn.Topic:
			return []string{anyTopic}
		case !slices.Contains(topics, f.Topic):
			topics = append(topics, f.Topic)
		}
	}
	return topics
}
