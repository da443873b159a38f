//go:build !skiplong

package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestStalledClientsStayWithinTheBudgetAndBlockNobody(t *testing.T) {
	for _, line := range []string{getMessages, "GET" + q + "/messages"} {
		run(t, func(t *testing.T, a *api) {
			a.ok("POST /v1/topics/small/messages", "small")
			a.ok(postMessages, strings.Repeat("\x00", 1_000_000))
			a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
			for range 6 {
				a.stall(line)
			}
			require.NotZero(t, a.server.Outgoing(), line)
			require.LessOrEqual(t, a.server.Outgoing(), int64(budget/2+7<<20), line) // and one message

			began := time.Now()
			a.ok("GET /v1/topics/small/messages").has("*.value", "small")
			require.Zero(t, time.Since(began))
			a.ok("POST /v1/topics/other/messages", megabyte)
			a.ok("GET /v1/topics/other/messages").has("*.value", megabyte)
			require.Less(t, time.Since(began), 2*time.Second)
			testenv.Sleep(5 * time.Minute)
			require.Zero(t, a.server.Outgoing())
		}, withBudget)
	}
}

func TestAReceiveWithoutRoomWaitsAndUsesNoAttempt(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for range 6 {
			a.ok(postMessages, megabyte)
		}
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		testenv.Sleep(time.Second) // until the queue has read the older messages
		for range 5 {
			a.stall("POST" + q + "/receive")
		}
		require.LessOrEqual(t, a.server.Outgoing(), int64(budget))
		a.ok("GET"+q).has("counts.leased", "2") // with their buffers, they take half of the budget
		a.ok("POST"+q+"/receive").has("messages.*.attempt", "1").has("messages.*.value", megabyte)
	}, withBudget)
}

func TestStreamsOfManyPartitionsShareTheBudget(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 12)
		for range 3 {
			a.stall(getMessages, "Accept: text/event-stream")
		}
		e, poll, seen := a.follow(getMessages), a.start(getMessages+"?wait=1m&partition=11"), map[string]bool{}
		for p := range 12 {
			a.ok(fmt.Sprint(postMessages, "?partition=", p), megabyte)
			synctest.Wait()
			require.LessOrEqual(t, a.server.Outgoing(), int64(budget))
		}
		for len(seen) < 12 { // it was stalled too, so it may have been disconnected
			if data := e.next(); data == "" {
				e = a.resume(e, getMessages)
			} else {
				require.False(t, seen[data[:40]])
				seen[data[:40]] = true
			}
		}
		(<-poll).has("*.value", megabyte)
		testenv.Sleep(5 * time.Minute)
		require.Zero(t, a.server.Outgoing())
	}, withBudget)
}

func TestAWaitingReceiveKeepsNoRoomForAMessageThatWentElsewhere(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/large/messages", strings.Repeat("\x00", 1_000_000))
		a.ok(postMessages, megabyte)
		for range 3 {
			a.stall("GET /v1/topics/large/messages")
		}
		answers := []<-chan reply{a.start("POST" + q + "/receive?wait=5m&visibility=1h"), a.start("POST" + q + "/receive?wait=5m&visibility=1h")}
		testenv.Sleep(3 * time.Minute)
		require.Equal(t, 1, len(answers[0])+len(answers[1]))
		require.Zero(t, a.server.Outgoing())
		<-answers[0]
		<-answers[1]
	}, withBudget)
}

func TestAListHoldsALargeValueWithoutItsEncoding(t *testing.T) {
	for _, line := range []string{"POST" + q + "/receive", "GET" + q + "/messages", "GET /v1/topics/t/dead-letters"} {
		run(t, func(t *testing.T, a *api) {
			a.ok(postMessages, strings.Repeat("\x00", 500_000))
			a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
			a.ok("POST /v1/topics/t/queues/other/dead", a.ok("POST /v1/topics/t/queues/other/receive").receipts())
			testenv.Sleep(time.Second)
			a.stall(line)
			require.InDelta(t, 600_000, a.server.Outgoing(), 100_000, line)
		})
	}
}
