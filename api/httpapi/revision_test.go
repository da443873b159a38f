package httpapi_test

import (
	"testing"

	"github.com/stretchr/testify/require"
)

func TestDeletingAScheduleReportsTheRevisionInForce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		const schedule = " /v1/topics/t/cron/s"
		a.ok("POST /v1/topics", `{"name":"t"}`)
		a.ok("PUT"+schedule, `{"cron":"@yearly","revision":2}`)
		require.Equal(t, "2", a.ok("DELETE"+schedule+"?revision=1").Header.Get("Millrace-Revision"))
		a.ok("GET"+schedule).has("revision", "2")
		require.Equal(t, "3", a.ok("DELETE"+schedule+"?revision=3").Header.Get("Millrace-Revision"))
		a.do("GET"+schedule).problem(404, "UNKNOWN_CRON", "removed by revision 3")
	})
}

func TestAReceiveWithoutAFilterRefusesAnInvalidRevision(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.do("POST"+q+"/receive?revision=0").problem(400, "BAD_REQUEST", "from 1")
	})
}

func TestACompleteChangeOfATopicRestoresDefaultsAndReportsWhatStays(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics", `{"name":"t","settings":{"max_ids":777,"cleanup":"compact"}}`)
		a.ok("PATCH /v1/topics/t", `{"settings":{"ttl":"1h"}}`).has("kept", "[cleanup=compact max_ids=777]")
		a.ok("PATCH /v1/topics/t", `{"settings":{},"complete":true}`).has("kept", "[cleanup=compact]").has("settings.ttl", "0")
	})
}

func TestARevisionMakesAChangeCompleteUnlessItSaysOtherwise(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics", `{"name":"t","settings":{"max_ids":777,"retention":"30d"}}`)
		a.ok("PATCH /v1/topics/t", `{"settings":{"revision":1},"complete":false}`).has("settings.max_ids", "777")
		a.ok("PATCH /v1/topics/t", `{"settings":{"revision":2}}`).has("settings.max_ids", "1000000").has("settings.retention", "30d")

		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"max_attempts":0,"inherit_key":true}}`)
		a.ok("PATCH"+q, `{"settings":{"revision":1,"latest":true},"dead_letter":"-"}`).has("kept", "[max_attempts=0]")
		a.ok("PATCH"+q, `{"settings":{"revision":2}}`).has("settings.max_attempts", "5").has("settings.inherit_key", "")
	})
}

func TestAnOutdatedChangeOfAQueueWarnsOnlyOfItsRevision(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"revision":2}}`)
		a.ok("PATCH"+q, `{"settings":{"revision":1},"dead_letter":"none"}`).
			has("warning", "revision 1 changes nothing, because revision 2 is in force; to apply it, give it a higher number")
	})
}

func TestACompleteDeclarationThatChangesNothingNeedsNoRightToAlter(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		app := s.as("app", password)
		app.ok("POST /v1/topics", `{"name":"t","settings":{"partitions":2,"retention":"30d","revision":2}}`)
		declare := func(settings string) string { return `{"complete":true,"settings":{` + settings + `}}` }
		app.ok("PATCH /v1/topics/t", declare(`"partitions":2,"retention":"30d","revision":2`)).has("kept", "")
		app.ok("PATCH /v1/topics/t", declare(`"partitions":1`)).has("kept", "[retention=30d partitions=2]")
		app.ok("PATCH /v1/topics/t", declare(`"ttl":"1h","revision":1`)).has("settings.ttl", "0")
		for _, body := range []string{declare(`"ttl":"1h"`), declare(`"revision":3`), `{"settings":{}}`, `{"settings":{},"complete":true,"preview":true}`} {
			app.do("PATCH /v1/topics/t", body).problem(403, "DENIED", "alter")
		}
	})
}

func TestOnlyADeclarationLeavesOutThePartitionsThatABacklogPrevents(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/queues", `{"name":"q","settings":{"ordered":true}}`)
		a.ok("POST /v1/topics/t/messages", "job")
		const more = `{"settings":{"partitions":2,"max_ids":777}`
		a.do("PATCH /v1/topics/t", more+`}`).problem(400, "BAD_REQUEST", "has unfinished jobs")
		a.ok("PATCH /v1/topics/t", more+`,"complete":false}`).has("settings.partitions", "1").has("settings.max_ids", "777")
		a.ok("PATCH /v1/topics/t", more+`,"allow_reorder":true}`).has("settings.partitions", "2")
	})
}
