package httpapi_test

import (
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/jobs"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/jobtrack"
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

func TestJobsThatFinishedSinglyShareTheirScans(t *testing.T) {
	const jobs = 256
	for name, backlog := range map[string]int{"at once": 1, "from a backlog": jobs} {
		t.Run(name, func(t *testing.T) {
			costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
				a.topic("t", 1)
				var want []string
				for len(want) < jobs {
					for range backlog {
						want = append(want, a.publishPadded("", len(want), 1)...)
					}
					for range backlog {
						a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?wait=1s").receipts())
					}
				}
				slices.Reverse(want)
				bytes, _ := measure(func() {
					a.ok("GET"+q+"/finished?limit=1000").has("jobs.*.value", strings.Join(want, " "))
				})
				require.Less(t, bytes/jobs, 4<<10)
			})
		})
	}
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

func TestFinishedJobsAreReadWithoutThoseBetweenThem(t *testing.T) {
	const between, size = 40, 100 << 10
	costs(t, func(t *testing.T, a *api, measure func(func()) (int, int)) {
		a.topic("t", 1)
		finish := func(how, value string) {
			a.ok(postMessages, value)
			a.ok("POST"+q+how, a.ok("POST"+q+"/receive?wait=1s").receipts())
		}
		finish("/dead", "first")
		for range between {
			finish("/ack", strings.Repeat("x", size))
		}
		finish("/dead", "last")
		before := a.stat("bytes_out")
		bytes, _ := measure(func() { a.ok("GET"+q+"/finished?state=dead").has("jobs.*.value", "last first") })
		require.Less(t, bytes, between*size/4)
		require.Less(t, a.stat("bytes_out")-before, uint64(between*size/4))
	})
}

func TestALargeFinishedJobIsNotCopiedBeforeItIsTaken(t *testing.T) {
	const size = 8 << 20
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1, `"max_message_bytes":"9MiB"`)
		a.ok(postMessages, strings.Repeat("x", size))
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive?wait=1s").receipts())
		c := a.broker.Client()
		// The least of several runs leaves out the filling of buffer pools.
		allocated := func(work func() error) uint64 {
			var runs []uint64
			for range 3 {
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				require.NoError(t, work())
				runtime.ReadMemStats(&after)
				runs = append(runs, after.TotalAlloc-before.TotalAlloc)
			}
			return slices.Min(runs)
		}
		read := allocated(func() error {
			return jobs.ReadAt(t.Context(), c, "t", 0, []uint64{0}, func(int, *client.Record) error { return nil })
		})
		listed := allocated(func() error {
			search := jobs.FinishedSearch{Client: c, Topic: "t", Queue: "q", Budget: &jobs.Budget{}, End: 1}
			return search.Each(t.Context(), 1, func(_ jobtrack.Status, r *client.Record) (bool, error) {
				require.Len(t, r.Value, size)
				return false, nil
			})
		})
		require.Less(t, listed, read+size+size/2) // the broker also reads the message to look the job up
	})
}
