package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/test/testenv"
)

func TestRecurringSchedules(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const (
			path = " /v1/topics/jobs/cron"
			tick = `{"every":"2s","key_base64":"/w==","value":"run","headers":[{"name":"h","value":"v"}],"priority":"high"}`
		)
		a.do("PUT"+path+"/tick", tick).problem(404, "UNKNOWN_TOPIC", "jobs")
		a.topic("jobs", 3)
		a.ok("PUT"+path+"/tick", tick).has("created", "true").has("schedule.cron", "@every 2s").has("schedule.key_base64", "/w==")
		a.ok("PUT"+path+"/tick", tick).has("changed", "false")
		a.ok("PUT"+path+"/daily", `{"cron":"0 9 * * *","zone":"Asia/Tokyo","missed":"skip"}`)
		a.ok("GET"+path+"/daily?times=2").has("next_times.1", "2000-01-03T00:00:00Z").has("missed", "skip")
		a.ok("GET"+path+"?limit=1").has("schedules.0.name", "daily").has("next", "daily")
		a.ok("GET"+path+"?after=daily").has("schedules.0.name", "tick")

		testenv.Sleep(3 * time.Second)
		a.ok("POST"+path+"/tick/pause").has("paused", "true").has("fired", "1")
		testenv.Sleep(2 * time.Second)
		a.ok("GET /v1/topics/jobs/messages").has("0.value", "run").has("0.lane", "high").has("0.headers.2.value", "2000-01-01T00:00:02Z")
		a.ok("POST"+path+"/tick/resume").has("next_times.0", "2000-01-01T00:00:06Z")
		require.Equal(t, 204, a.do("DELETE"+path+"/tick").StatusCode)
		a.do("GET"+path+"/tick").problem(404, "UNKNOWN_CRON", "tick")

		a.do("PUT"+path+"/bad", `{"cron":"0 0 31 4 *"}`).problem(400, "BAD_REQUEST", "never fires")
		a.do("PUT"+path+"/bad", `{"value":"x"}`).problem(400, "BAD_REQUEST", "either a cron expression or an interval")
		a.do("PUT"+path+"/bad", `{"every":"1h","value":"x","value_base64":"eA=="}`).problem(400, "BAD_REQUEST", "value_base64")
	})
}

func TestAScheduleIsOwnedByItsCaller(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		root, app := s.as("root", password), s.as("app", password)
		app.ok("POST /v1/topics/jobs/messages", "x")
		app.ok("PUT /v1/topics/jobs/cron/tick", `{"every":"1s"}`).has("schedule.owner", "app")
		require.NoError(t, s.admin.DeleteUser(t.Context(), "app"))
		testenv.Sleep(2 * time.Second)
		root.ok("GET /v1/topics/jobs/cron").has("schedules.0.owner", "app").has("schedules.0.fired", "0")

		const blocked = "a schedule of topic jobs is blocked"
		testenv.Sleep(15 * time.Second)
		require.Contains(t, root.ok("GET /v1/health").get("notices"), blocked)
		overview := root.ok("GET /v1/overview").has("problems.*.check", "schedule")
		require.Contains(t, overview.get("problems.0.text"), blocked)
		root.ok("DELETE /v1/topics/jobs/cron/tick")
		testenv.Sleep(15 * time.Second)
		root.ok("GET /v1/overview").has("problems", "[]")
	})
}

func TestAScheduleRunsNowAndStaysAsItIs(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const tick = " /v1/topics/jobs/cron/tick"
		a.topic("jobs", 8)
		// An ID among the headers must not make a run a duplicate of another.
		a.ok("PUT"+tick, `{"every":"10s","value":"run","headers":{"x-message-id":"same"},"priority":"high"}`)
		testenv.Sleep(3 * time.Second)
		first := a.ok("POST"+tick+"/run").has("offset", "0")
		partition := first.get("partition")
		a.ok("GET"+tick).has("fired", "0").has("next_times.0", "2000-01-01T00:00:10Z")
		testenv.Sleep(8 * time.Second)
		a.ok("POST" + tick + "/pause")
		a.ok("POST"+tick+"/run").has("partition", partition).has("offset", "2")
		a.ok("GET"+tick).has("fired", "1").has("paused", "true")
		a.ok("GET /v1/topics/jobs/messages").has("*.value", "run run run").has("*.lane", "high high high").
			has("*.headers.1.value", "tick tick tick").
			has("*.headers.2.value", "2000-01-01T00:00:03Z 2000-01-01T00:00:10Z 2000-01-01T00:00:11Z")
		a.ok("POST /v1/topics/jobs/messages", "x").has("topic_id", first.get("topic_id"))
		a.do("POST /v1/topics/jobs/cron/missing/run").problem(404, "UNKNOWN_CRON", "missing")
	})
}
