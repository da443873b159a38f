package sqs_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/gateway/internal/upstream"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestMoveTaskMovesBatchesWhoseCopiesCanBeTraced(t *testing.T) {
	withAuthentication(t, func(t *testing.T, s authFixture) {
		ctx, e := t.Context(), s.as("owner", secret)
		_, q := e.withDeadLetters()
		e.fail(q, "a", "a", "b")
		p := must(s.admin.NewProducer())
		for range 2 { // unlike SQS messages, these have no ID that tells them apart
			must(p.Send(ctx, client.Message{Topic: "jobs", Value: []byte("same")}))
			require.Empty(t, e.hide(q, e.one(q), 0))
		}
		testenv.Sleep(time.Second)
		require.Equal(t, "COMPLETED 5/5", e.move(""))
		require.Regexp(t, "DEAD_LETTER_REDRIVE.*dead 5 of partition 0", s.audit.String())
		for offset, want := range []string{"jobs/0@5", "jobs/0@6", "jobs/0@7", "", ""} {
			status := client.JobStatus{State: protocol.StateDead, Offset: uint64(offset), EndedAt: time.Now()}
			require.Equal(t, want, jobs.RedrivenTo(ctx, s.admin, "jobs", "sqs", status, func(string) bool { return true }))
		}
	})
}

func TestAtomicRedriveMovesTheRestOfABatchWithADeletedLetter(t *testing.T) {
	standalone(t, func(t *testing.T, e endpoint, c *client.Client) {
		dead, q := e.withDeadLetters()
		e.fail(q, "a", "deleted", "c")
		received := e.receive(dead, 0)
		stats, err := c.Redrive(t.Context(), "dead", client.RedriveOptions{Atomic: true, Confirm: func(r *client.Record) (bool, error) {
			if r.Offset == 2 {
				require.Empty(t, e.delete(dead, received[1]))
			}
			return true, nil
		}})
		require.NoError(t, err)
		require.EqualValues(t, 2, stats.Redriven)
		require.Equal(t, []string{"a", "c"}, e.drain(q))
	})
}

func TestMoveTaskKeepsTheOrderOfSeveralBatchesAfterARestart(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		e := serve(t, upstream.Config{Addr: b.Addr(), Dial: b.Dial}, nil)
		_, q := e.withDeadLetters()
		var bodies []string
		for i := range 110 {
			bodies = append(bodies, fmt.Sprint(i))
		}
		e.fail(q, bodies...)
		b.Restart(true)
		testenv.Sleep(time.Second)
		require.Equal(t, "COMPLETED 110/110", e.move(""))
		require.Equal(t, bodies, e.drain(q))
	})
}

func TestResumedMoveTaskLeavesALetterThatFitsNoTransaction(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		ctx, c, config := t.Context(), b.Client(), upstream.Config{Addr: b.Addr(), Dial: b.Dial}
		first, e := serve(t, config, nil), serve(t, config, nil)
		dead, q := e.withDeadLetters()
		for _, topic := range []string{"dead", "jobs"} {
			must(c.AlterTopic(ctx, topic, protocol.TopicSettings{{ID: protocol.SettingMaxMessageBytes, Value: 5 << 20}}))
		}
		e.send(dead, "small")
		must(must(c.NewProducer()).Send(ctx, client.Message{Topic: "dead", Value: make([]byte, 4<<20)}))
		must(first.startMove("jobs", 1))
		testenv.Sleep(time.Second / 2)
		require.NoError(t, first.server.Shutdown(ctx))
		e.taskAfter(0)
		require.Contains(t, *e.taskAfter(5 * time.Second).FailureReason, "dead/0@1 is too large")
		require.Equal(t, "COMPLETED 1/1", e.move("jobs"))
		require.Equal(t, "2 0 0", e.counts(q))
	})
}
