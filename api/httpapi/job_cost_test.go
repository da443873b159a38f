package httpapi_test

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestWaitingJobsAreReadTogether(t *testing.T) {
	const jobs = 1000
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		want := a.publishPadded("", 0, jobs)
		bytes, _ := measure(func() {
			a.ok("GET"+q+"/messages?limit=1000").has("messages.*.value", strings.Join(want, " "))
		})
		require.Less(t, bytes/jobs, 300)
	})
}

func TestAJobThatReturnsAStepIsReadOnce(t *testing.T) {
	const size = 10_000
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 1)
		a.ok(postMessages+"?key=k", strings.Repeat("x", size))
		ack := a.ok("POST" + q + "/receive?wait=1s").receipts(`"then":[{"value":"next"}]`)
		bytes, _ := measure(func() { a.ok("POST"+q+"/ack", ack) })
		require.Less(t, bytes, size*3/2)
	})
}

func TestJobsThatFailTogetherAreReadTogether(t *testing.T) {
	const jobs = 100
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 1)
		a.publishPadded("", 0, 10*jobs)
		leased := a.ok("POST" + q + "/receive?wait=1s&max=100")
		require.Len(t, strings.Fields(leased.get("messages.*.receipt")), jobs)
		bytes, _ := measure(func() { a.ok("POST"+q+"/nack", leased.receipts()) })
		require.Less(t, bytes/jobs, 300)
	})
}

func TestAllocationsForEachJob(t *testing.T) {
	const jobs = 500
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.publishPadded("", 0, 2*jobs+1)
		a.ok("POST" + q + "/receive?wait=1s")
		// AllocsPerRun calls the function twice, and counts the second call.
		each := func(work func()) float64 { return testing.AllocsPerRun(1, work) / jobs }

		var leased []reply
		receiving := each(func() { leased = append(leased, a.ok(fmt.Sprint("POST", q, "/receive?max=", jobs))) })
		settleAll := func(r reply) string {
			var items []string
			for receipt := range strings.FieldsSeq(r.get("messages.*.receipt")) {
				items = append(items, `{"action":"ack","receipt":"`+receipt+`"}`)
			}
			require.Len(t, items, jobs)
			return `{"items":[` + strings.Join(items, ",") + `]}`
		}
		bodies := []string{settleAll(leased[0]), settleAll(leased[1])}
		settling := each(func() {
			a.ok("POST"+q+"/settle", bodies[0])
			bodies = bodies[1:]
		})
		require.Less(t, receiving+settling, 16.0)
	})
}
