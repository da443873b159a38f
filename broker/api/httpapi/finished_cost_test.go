package httpapi_test

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFinishedJobsAreReadTogether(t *testing.T) {
	const jobs = 1000
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 1)
		want := a.publishPadded("", 0, jobs)
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=1000&wait=1s").receipts()).has("count", "1000")
		slices.Reverse(want)
		bytes, requests := measure(func() {
			a.ok("GET"+q+"/finished?limit=1000").has("jobs.*.value", strings.Join(want, " "))
		})
		require.Less(t, bytes/jobs, 10<<10)
		require.Less(t, requests, jobs/10)
	})
}

func TestLargeFinishedJobsAreReadInGroups(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		for i := range 7 {
			a.ok(fmt.Sprint(postMessages, "?key=", i), strings.Repeat("x", 400<<10))
		}
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?max=7&wait=1s").receipts()).has("count", "7")
		a.ok("GET"+q+"/finished").has("jobs.*.key", "6 5 4 3 2 1 0").has("next", "")
	})
}
