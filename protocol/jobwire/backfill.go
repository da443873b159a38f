package jobwire

import (
	"github.com/millrace-mq/millrace/protocol"
)

// This file defines the refusal of a queue that is still reading its topic's older messages. The broker refuses
// because a request blocks its connection while it waits. The HTTP API and the gateway recognize it as
// rpc.QueueBackfilling, and wait.

// BackfillRefusal returns the error of a request for a queue whose backfill runs. The request has had no effect.
func BackfillRefusal(queue string) *protocol.Error {
	return &protocol.Error{Code: protocol.Throttled, Detail: "queue " + queue + " is new, and is still reading the topic's older messages",
		Hint: "retry later"}
}
