package httpapi_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/test/testenv"
)

// A member with a wrong clock keeps the time of the majority, so the broker's time is not the machine's.
func TestRelativeTimesCountFromTheTimeOfTheBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		b.Advance(8 * 24 * time.Hour)
		a := serve(t, b, func(o *httpapi.Options) { o.Now = b.Broker.Now })
		a.topic("t", 1)
		a.ok("POST /v1/topics/t/messages", "old")
		a.ok("POST /v1/topics/t/messages?delay=1h", "delayed")
		a.ok("POST /v1/transactions", `{"messages":[{"topic":"t","value":"atomic","delay":"2h"}]}`)
		b.Advance(59 * time.Minute)
		testenv.Sleep(time.Second) // for the flush
		values, _ := a.readAll("GET /v1/topics/t/messages?from=start")
		require.Equal(t, []string{"old"}, values)
		b.Advance(62 * time.Minute)
		testenv.Sleep(time.Second) // for the flush
		values, _ = a.readAll("GET /v1/topics/t/messages?from=-90m")
		require.Equal(t, []string{"delayed", "atomic"}, values)
	})
}
