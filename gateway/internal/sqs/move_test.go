package sqs_test

import (
	"fmt"
	"os"
	"strings"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/aws/aws-sdk-go-v2/service/sqs/types"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

func arn(queue string) *string { return new("arn:aws:sqs:eu-west-1:000000000000:" + queue) }

// startMove starts a task on the queue dead. The destination and the rate may be zero.
func (e endpoint) startMove(to string, rate int32) (*sdk.StartMessageMoveTaskOutput, error) {
	in := &sdk.StartMessageMoveTaskInput{SourceArn: arn("dead")}
	if to != "" {
		in.DestinationArn = arn(to)
	}
	if rate != 0 {
		in.MaxNumberOfMessagesPerSecond = &rate
	}
	return e.StartMessageMoveTask(e.t.Context(), in)
}

func (e endpoint) taskAfter(wait time.Duration) types.ListMessageMoveTasksResultEntry {
	testenv.Sleep(wait)
	return must(e.ListMessageMoveTasks(e.t.Context(), &sdk.ListMessageMoveTasksInput{SourceArn: arn("dead")})).Results[0]
}

// move runs a task, and returns its status and counts.
func (e endpoint) move(to string) string {
	must(e.startMove(to, 0))
	task := e.taskAfter(5 * time.Second)
	return fmt.Sprint(*task.Status, " ", task.ApproximateNumberOfMessagesMoved, "/", *task.ApproximateNumberOfMessagesToMove)
}

func TestMoveTaskReachesOnlyTheQueueThatFailed(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		ctx, e := t.Context(), s.as("owner", secret)
		dead, q := e.withDeadLetters()
		other := e.create("other", nil)
		must(s.admin.CreateSubscription(ctx, "jobs", protocol.SubscriptionSpec{Name: "billing"}, false))
		e.fail(q, "in flight")
		require.Empty(t, e.hide(dead, e.one(dead), 3600))
		for to, queue := range map[string]*string{"": q, "jobs": q, "other": other} {
			e.fail(q, "a", "b")
			require.Equal(t, "COMPLETED 2/2", e.move(to))
			require.Equal(t, []string{"a", "b"}, e.drain(queue))
			require.Equal(t, "0 1 0", e.counts(dead))
		}
		require.EqualValues(t, 7, must(s.admin.DescribeSubscription(ctx, "jobs", "billing")).Counts.Ready)
		require.Contains(t, s.audit.String(), fmt.Sprintf("audit=changed user=owner peer=%s what=DEAD_LETTER_REDRIVE", clientAddr))

		e.fail(q, "c")
		require.Equal(t, "403 AccessDenied", refusal(s.as("sender", secret).startMove("", 0)))
		require.Equal(t, "FAILED 0/1", s.as("worker", secret).move(""), "it may not write")
		require.NoError(t, s.admin.CommitGroup(ctx, "readers", "jobs", map[uint32]uint64{0: 0}))
		require.Equal(t, "COMPLETED 1/1", e.move(""), "a group does not get the copy")
	})
}

func TestMoveTaskIsListedAndCancelledThroughAnotherGateway(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		c := clustertest.Start(t)
		a, b := serve(t, via(c, c.Nodes[0]), nil), serve(t, via(c, c.Nodes[1]), nil)
		dead, q := a.withDeadLetters()
		bodies := strings.Split("abcdefghijklmno", "")
		a.fail(q, bodies...)
		cancel := &sdk.CancelMessageMoveTaskInput{TaskHandle: must(a.startMove("", 1)).TaskHandle}
		require.Equal(t, "InvalidParameterValue", errorCode(b.startMove("", 0)))
		require.Equal(t, cancel.TaskHandle, b.taskAfter(7*time.Second).TaskHandle)
		require.NotZero(t, must(b.CancelMessageMoveTask(t.Context(), cancel)).ApproximateNumberOfMessagesMoved)
		task := b.taskAfter(5 * time.Second)
		left := len(bodies) - int(task.ApproximateNumberOfMessagesMoved)
		require.Equal(t, []string{"CANCELLED", fmt.Sprint(left, " 0 0")}, []string{*task.Status, b.counts(dead)})
		require.Equal(t, "404 ResourceNotFoundException", refusal(b.CancelMessageMoveTask(t.Context(), cancel)))
		require.Equal(t, fmt.Sprintf("COMPLETED %d/%[1]d", left), b.move(""))
		require.Equal(t, bodies, b.drain(q))
	})
}

func TestMoveTaskLeavesLettersThatAreReceivedMeanwhile(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		dead, q := e.withDeadLetters()
		e.fail(q, "a", "deleted", "in flight")
		must(e.startMove("", 2))
		testenv.Sleep(time.Second / 4)
		require.Empty(t, e.delete(dead, e.receive(dead, 0)[0]))
		require.Equal(t, "COMPLETED", *e.taskAfter(10 * time.Second).Status)
		require.Equal(t, []string{"1 0 0", "0 1 0"}, []string{e.counts(q), e.counts(dead)})
	})
}

func TestMoveTaskReportsTheStepsOfCancelledFlows(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		ctx := t.Context()
		dead, q := e.withDeadLetters()
		must(e.SendMessage(ctx, &sdk.SendMessageInput{QueueUrl: q, MessageBody: new("first")}))
		jobs := must(c.Queue("jobs", "sqs"))
		for d, err := range jobs.Deliveries(ctx) {
			require.NoError(t, err)
			if string(d.Value) == "step" {
				require.NoError(t, d.Dead(ctx, "a bug"))
				testenv.Sleep(time.Second)
				must(jobs.Cancel(ctx, client.JobAt(d.Partition, d.Offset)))
				break
			}
			require.NoError(t, d.Then(ctx, client.Message{Value: []byte("step")}))
		}
		require.Equal(t, "FAILED 0/1", e.move(""))
		require.Contains(t, *e.taskAfter(0).FailureReason, "flows were cancelled")
		require.Equal(t, "1 0 0", e.counts(dead))
	})
}

func TestRedriveSkipsALetterThatIsDeletedWhileItIsMoved(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		dead, q := e.withDeadLetters()
		e.fail(q, "being moved", "next")
		stats, err := c.Redrive(t.Context(), "dead", client.RedriveOptions{Rate: 2, Confirm: func(*client.Record) (bool, error) {
			for _, m := range e.receive(dead, 0) {
				require.Empty(t, e.delete(dead, m))
			}
			return true, nil
		}})
		require.NoError(t, err)
		require.Zero(t, stats.Redriven)
		require.Empty(t, e.drain(q))
	})
}

func TestMoveTaskDoesNotCreateADeletedTopicAgain(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		dead, q := e.withDeadLetters()
		e.fail(q, "a", "b", "c", "d")
		must(e.startMove("", 1))
		testenv.Sleep(time.Second / 2)
		must(e.DeleteQueue(t.Context(), &sdk.DeleteQueueInput{QueueUrl: q}))
		require.Equal(t, []string{"FAILED", "3 0 0"}, []string{*e.taskAfter(10 * time.Second).Status, e.counts(dead)})
		_, err := c.DescribeTopic(t.Context(), "jobs")
		require.ErrorIs(t, err, protocol.UnknownTopic)
	})
}

func TestMoveTaskEndsWithItsAccessKey(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		e := s.as("owner", secret)
		_, q := e.withDeadLetters()
		e.fail(q, strings.Split("abcdefgh", "")...)
		must(e.startMove("", 1))
		require.NoError(t, os.WriteFile(s.keys, []byte(strings.Replace(string(must(os.ReadFile(s.keys))), "owner ", "next ", 1)), 0o600))
		require.Equal(t, "FAILED", *s.as("next", secret).taskAfter(time.Minute).Status)
	})
}

func TestMoveTaskParametersAndHistory(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		require.Equal(t, "404 ResourceNotFoundException", refusal(e.startMove("", 0)))
		e.create("dead", nil)
		require.Equal(t, "InvalidParameterValue", errorCode(e.startMove("", 0)), "no queue names it in a RedrivePolicy")
		dead, _ := e.withDeadLetters()
		e.create("other.fifo", map[string]string{"FifoQueue": "true"})
		require.Equal(t, "ResourceNotFoundException", errorCode(e.startMove("missing", 0)))
		for to, rate := range map[string]int32{"dead": 0, "other.fifo": 0, "jobs": 501} {
			require.Equal(t, "InvalidParameterValue", errorCode(e.startMove(to, rate)))
		}
		require.Equal(t, "InvalidParameterValue", errorCode(e.CancelMessageMoveTask(t.Context(), &sdk.CancelMessageMoveTaskInput{TaskHandle: new("x")})))
		e.send(dead, "without an origin")
		require.Equal(t, []string{"FAILED 0/1", "COMPLETED 1/1"}, []string{e.move(""), e.move("jobs")})
		for range 130 { // more than a queue has labels, and a gateway runs at once
			require.Equal(t, "COMPLETED 0/0", e.move(""))
		}
		require.Equal(t, 10, strings.Count(e.post("/", "Action=ListMessageMoveTasks&MaxResults=10&SourceArn="+*arn("dead")), "<ListMessageMoveTasksResultEntry>"))
	})
}
