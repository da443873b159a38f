package httpapi_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/memory/clientmem"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
)

// fillBuffers lets another listener hold all memory of a small process, until free is called.
func (a *api) fillBuffers() (free func()) { return testenv.FillBuffers(a.clients(), 0) }

// largeJob stores a message that is neither pooled nor copied, and returns its value.
func (a *api) largeJob() string {
	_, err := a.broker.Client().EnsureTopic(a.t.Context(), "t", client.TopicMaxMessageBytes(6<<20))
	require.NoError(a.t, err)
	a.ok("POST" + q + "/receive")
	value := strings.Repeat("x", 5<<20)
	a.ok("POST /v1/topics/t/messages", value)
	return value
}

func TestFullBuffersRefuseLargePublishesAndNoSettlements(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		value := strings.Repeat("x", 900<<10)
		free := a.fillBuffers()
		a.do("POST /v1/topics/t/messages", value).problem(429, "THROTTLED", clientmem.BufferSetting)
		require.Contains(t, a.ok("GET /v1/health").has("ok", "false").get("problems.*.text"), "messages are refused")
		a.ok("POST /v1/topics/t/messages", "small")
		a.ok("POST"+q+"/ack", a.ok("POST"+q+"/receive").receipts()+strings.Repeat(" ", 250<<10))

		free()
		a.ok("POST /v1/topics/t/messages", value)
		testenv.Sleep(clientmem.RefusalReported)
		a.ok("GET /v1/health").has("ok", "true")
	})
}

func TestFullBuffersDelayLargeMessagesAndCostNoAttempt(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		value := a.largeJob()
		var last reply
		for _, line := range []string{"GET /v1/topics/t/messages", "GET" + q + "/messages", "POST" + q + "/receive"} {
			free := a.fillBuffers()
			a.do(line).problem(429, "THROTTLED", clientmem.BufferSetting)
			time.AfterFunc(time.Second, free)
			last = a.ok(line)
			require.Greater(t, last.ContentLength, int64(len(value)))
		}
		last.has("messages.*.attempt", "1")
		testenv.Sleep(time.Second)
		require.Less(t, a.clients().InFlight(), int64(1<<20))
	})
}

func TestFullMemoryStillDeliversALargeJob(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		value := a.largeJob()
		a.clients().SetMemoryLimit(16 << 20)
		a.clients().Add(a.clients().Room(clientmem.NewClient))
		require.Less(t, a.clients().InFlightLimit(), int64(len(value)))
		a.do("GET"+q+"/messages").problem(429, "THROTTLED", clientmem.BufferSetting)
		require.True(t, a.ok("POST"+q+"/receive").get("messages.*.value") == value)
	})
}

func TestFullMemoryLetsAnAdminLogInAndSeeWhy(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.fillBuffers()
		s.clients().Add(2 * s.clients().Limit())
		console := s.with("X-Requested-With", "millrace-console")
		console.do("POST /v1/login", `{"user":"viewer","password":"`+password+`"}`).problem(429, "THROTTLED", clientmem.Setting)
		s.as("root", password).do("GET /v1/topics").problem(429, "THROTTLED", clientmem.Setting)

		cookie := console.ok("POST /v1/login", `{"user":"root","password":"`+password+`"}`).Cookies()[0]
		console = s.with("X-Requested-With", "millrace-console", "Cookie", cookie.Name+"="+cookie.Value, "Connection", "close")
		for range 2 * clientmem.OperatorConnections { // a closed connection returns its place
			console.ok("GET /v1/topics")
		}
		require.Contains(t, console.ok("GET /v1/health").has("ok", "false").get("problems.*.text"), "new clients are refused")
	})
}
