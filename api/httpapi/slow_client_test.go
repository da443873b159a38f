package httpapi_test

import (
	"fmt"
	"io"
	"net"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
)

const publishHead = "POST /v1/topics/t/messages HTTP/1.1\r\nHost: localhost\r\n"

// sendAtRate sends a body at rate bytes a second, and calls each after every second, until the server hangs up.
func sendAtRate(c net.Conn, body string, rate int, each func()) {
	for ; len(body) > rate; body = body[rate:] {
		if _, err := io.WriteString(c, body[:rate]); err != nil {
			return
		}
		time.Sleep(time.Second)
		each()
	}
	_, _ = io.WriteString(c, body) // the reply tells whether it has arrived
}

func TestASlowSenderThatMakesProgressIsNotGivenUp(t *testing.T) {
	for _, request := range []string{
		fmt.Sprintf("Content-Length: %d\r\n\r\n%s", len(megabyte), megabyte),
		fmt.Sprintf("Transfer-Encoding: chunked\r\n\r\n%x\r\n%s\r\n0\r\n\r\n", len(megabyte), megabyte),
	} {
		run(t, func(t *testing.T, a *api) {
			slow := a.raw(publishHead)
			sendAtRate(slow, request, 4<<10, func() {})
			a.readReply(slow).has("offset", "0")
		})
	}
}

func TestASenderThatOnlyTricklesIsGivenUp(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		slow := a.raw(publishHead + "Content-Length: 200000\r\n\r\n")
		sendAtRate(slow, megabyte[:200_000], 1<<10, func() {})
		a.readReply(slow).problem(408, "TIMEOUT", "did not arrive in time")
	})
}

func TestOnlyAFastSenderKeepsMemoryThatOthersLack(t *testing.T) {
	line := fmt.Sprintf(`{"value":%q}`+"\n", megabyte)
	body := strings.Repeat(line, 4)
	head := fmt.Sprintf("%sContent-Type: application/x-ndjson\r\nContent-Length: %d\r\n\r\n", publishHead, len(body))
	for rate, status := range map[int]int{20 << 10: 408, 70 << 10: 200} {
		run(t, func(t *testing.T, a *api) {
			slow := a.raw(head)
			sendAtRate(slow, body, rate, func() { a.do("POST /v1/topics/other/messages", "small") })
			require.Equal(t, status, a.readReply(slow).StatusCode)
		}, func(o *httpapi.Options) { o.InflightBytes = 100 << 10 })
	}
}

func TestASlowReaderThatMakesProgressIsNotGivenUp(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok(postMessages, strings.Repeat("\x00", 1_000_000))
		slow, total := a.raw(getMessages+" HTTP/1.0\r\n\r\n"), int64(0)
		for err := error(nil); err == nil; time.Sleep(time.Second) {
			var n int64
			n, err = io.CopyN(io.Discard, slow, 20<<10)
			total += n
		}
		require.Greater(t, total, int64(6_000_000))
	})
}
