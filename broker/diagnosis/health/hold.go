package health

import (
	"fmt"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Hold is a queue that is behind or a transaction that is old, and so holds back the retention or the compaction of its
// topic. It travels between nodes as JSON.
type Hold struct {
	Topic       string `json:"topic"`
	Name        []byte `json:"name"`                  // of the queue, or the transactional ID; it need not be UTF-8
	Transaction bool   `json:"transaction,omitempty"` // otherwise a queue
	Compaction  bool   `json:"compaction,omitempty"`  // otherwise retention
	Flow        bool   `json:"flow,omitempty"`        // an open flow of the queue, and not its backlog
	NoSpace     bool   `json:"no_space,omitempty"`    // the jobs of the queue have no disk space to end
}

// describeHold words the warning that a queue, flow or transaction keeps a topic's retention or compaction from working.
func (r Reader) describeHold(h Hold) string {
	name, work := string(h.Name), "retention"
	if h.Compaction {
		work = "compaction"
	}
	if h.Transaction {
		if !r.ID(name) {
			name = ""
		}
		return fmt.Sprintf("%s holds back the %s of topic %s; see millrace transactions ls --topic %s", activity.TransactionName(name), work, h.Topic, h.Topic)
	}
	queue, argument := "a queue", "QUEUE"
	if r.Queue(name) {
		queue, argument = "queue "+name, display.ShellWord(name)
	}
	if h.Flow {
		return fmt.Sprintf("an open flow of %s is older than the retention of topic %s, which keeps its steps; "+
			"cancel it, or redrive or drop its dead letters; see millrace topics show %s", queue, h.Topic, h.Topic)
	}
	var advice string
	switch {
	case h.NoSpace:
		advice = "its jobs have no disk space to end, so add or free some"
	case name == settingrules.DeadLetterQueue:
		advice = fmt.Sprintf("redrive its letters, or discard them with: millrace queues purge %s %s", h.Topic, argument)
	default:
		advice = fmt.Sprintf("run its workers, or discard its jobs with: millrace queues purge %s %s; if it is abandoned: millrace queues rm %[1]s %[2]s", h.Topic, argument)
	}
	return fmt.Sprintf("%s holds back the %s of topic %s; %s; see millrace topics show %s", queue, work, h.Topic, advice, h.Topic)
}
