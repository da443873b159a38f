package workload

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// askActivity returns an error unless the answer covers all partitions.
func (w *jobs) askActivity(ctx context.Context, q *jobQueue) (answer activity.Queue, call model.Call, err error) {
	call, err = w.Call(func() error {
		return w.admin.Ask(ctx, protocol.OpSubscriptionActivity, jobsTopic, &protocol.SubscriptionName{Name: q.Name}, &answer)
	})
	if err == nil && answer.Measured < answer.Partitions {
		err = fmt.Errorf("queue %s: %s", q.Name, answer.Diagnosis)
	}
	return answer, call, err
}

// diagnose records a queue's account and its suspended rules. It returns an error if any is, or if the broker cannot tell.
func (w *jobs) diagnose(ctx context.Context, q *jobQueue) error {
	ctx, cancel := context.WithTimeout(ctx, operatorPatience)
	defer cancel()
	answer, call, err := w.askActivity(ctx, q)
	if err != nil {
		return err
	}
	d := model.Diagnosis{Call: call, Account: w.accountOf(&answer)}
	for _, rule := range answer.Suspended {
		d.Suspended = append(d.Suspended, string(rule))
		w.Reach("suspended " + string(rule))
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	q.Diagnoses = append(q.Diagnoses, d)
	if len(d.Suspended) > 0 {
		w.Note("operator", "queue %s has suspended %v", q.Name, d.Suspended)
		return fmt.Errorf("queue %s: %s", q.Name, answer.Diagnosis)
	}
	return nil
}
