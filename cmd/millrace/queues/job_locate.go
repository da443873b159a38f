package queues

import (
	"context"
	"fmt"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

// LocateJob returns the address and the queue of the current job for a message's or task's ID, as jobs status --follow
// finds it. It is for the commands that act on an address. It therefore fails for a job that is still delayed and has
// no offset, and for a flow that is at a batch, whose parts have several.
func LocateJob(ctx context.Context, cl *client.Client, topic, queue, id string) (at protocol.Address, inQueue string, err error) {
	job, err := jobs.TaskJob(ctx, cl, topic, id, 0)
	if err != nil {
		return at, "", err
	}
	s, err := jobs.Status(ctx, cl, topic, queue, job.Follow().OmitResult())
	if err != nil {
		return at, "", verb.AdviseSubscription(topic, queue, err)
	}
	current := queueRef{topic, queue}.of(s)
	if s.Offset == protocol.NoStop {
		return at, "", cli.WithCode(cli.ExitNotFound, fmt.Errorf("%s is %s, and has not reached the queue", current.name(s), s.State))
	}
	if s.Batch {
		return at, "", cli.WithCode(cli.ExitNotFound,
			fmt.Errorf("the flow is at a batch; for the addresses of its parts, run: millrace jobs flow %s %s", display.ShellWord(current.queue), current.name(s)))
	}
	return protocol.Address{Topic: current.topic, Partition: s.Partition, Offset: s.Offset}, current.queue, nil
}
