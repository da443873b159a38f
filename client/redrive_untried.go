package client

import (
	"context"
	"encoding/json"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// whyUntried explains why the queue of the letters has not delivered some that are ready. Consumers retry a temporary
// refusal, such as that of a full disk, without reporting it, so only the broker's diagnosis has it.
func (r *redrive) whyUntried(ctx context.Context) string {
	var reply adminwire.StatusReply
	var queue struct { // a part of activity.Queue, which applications should not have to link
		Diagnosis string    `json:"diagnosis"`
		Refusal   *struct{} `json:"refusal"`
	}
	err := r.c.link.Ask(ctx, protocol.OpSubscriptionActivity, r.topic, &protocol.SubscriptionName{Name: DeadLetterSubscription}, &reply)
	if err == nil {
		err = json.Unmarshal([]byte(reply.JSON), &queue)
	}
	if err != nil || queue.Refusal == nil {
		return "other consumers fill its max_in_flight, or it is ordered and an earlier letter remains"
	}
	return fmt.Sprintf("the broker has refused to deliver from it (%s)", queue.Diagnosis)
}
