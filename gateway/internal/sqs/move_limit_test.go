//go:build !skiplong

package sqs_test

import (
	"fmt"
	"strings"
	"testing"
	"time"

	sdk "github.com/aws/aws-sdk-go-v2/service/sqs"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/sqs"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestMoveTaskIsCancelledAtTheLimitOfTasks(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, _ *client.Client) {
		_, q := e.withDeadLetters()
		e.fail(q, strings.Split("abcdefghij", "")...)
		e.create("dead2", nil)
		e.create("jobs2", map[string]string{"RedrivePolicy": fmt.Sprintf(`{"deadLetterTargetArn":%q,"maxReceiveCount":1}`, *arn("dead2"))})
		second := &sdk.StartMessageMoveTaskInput{SourceArn: arn("dead2")}
		sqs.LeaveRoomForOneMove(e.server)
		running := must(e.startMove("", 1))
		require.Equal(t, "RequestThrottled", errorCode(e.StartMessageMoveTask(t.Context(), second, func(o *sdk.Options) { o.RetryMaxAttempts = 1 })))
		must(e.CancelMessageMoveTask(t.Context(), &sdk.CancelMessageMoveTaskInput{TaskHandle: running.TaskHandle}))
		require.Equal(t, "CANCELLED", *e.taskAfter(5 * time.Second).Status)
		must(e.StartMessageMoveTask(t.Context(), second))
	})
}
