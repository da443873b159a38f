package httpapi_test

import (
	"encoding/base64"
	"io"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
)

const budget = 4 << 20

func withBudget(o *httpapi.Options) { o.InflightBytes = budget }

var megabyte = strings.Repeat("x", 1_000_000)

// stall sends a request and does not read the response.
func (a *api) stall(line string, header ...string) {
	a.raw(line + " HTTP/1.1\r\nHost: localhost\r\n" + strings.Join(append(header, "\r\n"), "\r\n"))
	synctest.Wait()
}

func TestAClientThatKeepsReadingIsNotDisconnected(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok(postMessages, strings.Repeat("\x00", 1_000_000))
		slow := a.raw(getMessages + " HTTP/1.0\r\n\r\n")
		synctest.Wait()
		waiting, total := a.start(getMessages), int64(0)
		for err := error(nil); err == nil; time.Sleep(time.Second / 2) {
			var n int64
			n, err = io.CopyN(io.Discard, slow, 256<<10)
			total += n
		}
		require.Greater(t, total, int64(6_000_000))
		(<-waiting).problem(429, "THROTTLED", "").has("setting", "limits.inflight_bytes")
	}, func(o *httpapi.Options) { o.InflightBytes = 1 << 20 })
}

func TestLargeValuesAreEncodedLikeSmallOnes(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		text := strings.Repeat("€\"\n\u2028😀x", 20_000)
		a.ok(postMessages+`?key=","headers":[&header=a:","headers":[&priority=high`, text)
		a.ok(postMessages, "\xff"+text)
		a.ok("POST /v1/topics/t/queues", `{"name":"q"}`)
		for _, read := range [][2]string{{getMessages, ""}, {"GET" + q + "/messages", "messages."}, {"POST" + q + "/receive?max=2", "messages."}} {
			list := read[1]
			a.ok(read[0]).has(list+"*.value", text).has(list+"*.value_base64", base64.StdEncoding.EncodeToString([]byte("\xff"+text))).
				has(list+"*.lane", "high").has(list+"0.key", `","headers":[`).has(list+"0.headers.0.value", `","headers":[`)
		}
	})
}
