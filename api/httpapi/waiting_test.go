package httpapi_test

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
)

// Guarantee: this limit holds, and does not block the work that frees it.
func TestSettlementsPassWhileWaitingReceivesFillTheLimits(t *testing.T) {
	post := func(verb, body string) string {
		return fmt.Sprintf("POST%s/%s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", q, verb, len(body), body)
	}
	padding := strings.Repeat(" ", 2000)
	run(t, func(t *testing.T, a *api) {
		a.ok("POST /v1/topics/t/messages", "x")
		held := a.ok("POST" + q + "/receive").receipts()
		for range 200 {
			a.raw(post("receive", `{"wait":"20s"}`+padding))
			synctest.Wait()
		}
		a.readReply(a.raw(post("receive", ""))).problem(429, "QUOTA", "the limit of 179") // 90 % of all but two spare connections
		for _, verb := range []string{"extend", "ack"} {
			r := a.readReply(a.raw(post(verb, held+padding)))
			require.Less(t, r.StatusCode, 300, "%s", r.body)
			require.True(t, r.Close)
		}
	}, func(o *httpapi.Options) { o.Connections, o.InflightBytes = 200, 300<<10 })
}
