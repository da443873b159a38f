package httpapi_test

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// readAll pages through a read and returns the values.
func (a *api) readAll(line string) (values []string, pages int) {
	for cursor := ""; ; {
		r := a.ok(line + "&cursor=" + cursor)
		values, cursor, pages = append(values, strings.Fields(r.get("*.value"))...), r.Header.Get("Millrace-Cursor"), pages+1
		if r.Header.Get("Millrace-More") == "false" {
			return values, pages
		}
	}
}

// offsets returns the cursor of a page without the topic's ID.
func (r reply) offsets() string {
	offsets, _, _ := strings.Cut(r.Header.Get("Millrace-Cursor"), "~")
	return offsets
}

// killLinks ends the API's connections to the broker, as the loss of a node does.
func (a *api) killLinks() {
	c := a.broker.Client()
	var conns adminwire.ConnsReply
	require.NoError(a.t, raw.Of(c).Ask(context.Background(), protocol.OpConns, "", &adminwire.ConnsList{}, &conns))
	killed := 0
	for _, conn := range conns.Items {
		if strings.HasPrefix(conn.Client, "http-api") && raw.Of(c).Ask(context.Background(), protocol.OpKill, "", &adminwire.Kill{ID: conn.ID}, nil) == nil {
			killed++
		}
	}
	require.NotZero(a.t, killed)
	require.NoError(a.t, c.Close())
	testenv.Sleep(2 * time.Second)
}

func TestPagesReturnEveryMessageOnce(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 9)
		a.fill("t", 200)
		for limit, want := range map[int]int{3: 67, 50: 4, 10000: 1} {
			values, pages := a.readAll(fmt.Sprint("GET /v1/topics/t/messages?limit=", limit))
			require.ElementsMatch(t, numbers(200), values)
			require.Equal(t, want, pages)
		}
		a.ok("GET /v1/topics/t/messages?key=17").has("*.value", "17")
		values, _ := a.readAll("GET /v1/topics/t/messages?contains=99&limit=1")
		require.ElementsMatch(t, []string{"99", "199"}, values)
		require.Zero(t, a.stat("subscriptions"))
	}, func(o *httpapi.Options) { o.Handles, o.Subscriptions = 4, 4 }) // so that one request needs several links
}

func TestReadsStartAndStopAtPositions(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 5)
		testenv.Sleep(time.Minute)
		a.ok("POST /v1/topics/t/messages", "late")
		for query, want := range map[string]string{"from=1&to=3": "1 2", "from=-2": "4 late", "from=-10s": "late", "to=2000-01-01T00:00:30Z": "0 1 2 3 4",
			"from=end": "", "from=4&to=900": "4 late", "from=4&to=2": "", "partition=0&limit=1": "0"} {
			a.ok("GET /v1/topics/t/messages?"+query).has("*.value", want)
		}
		a.do("GET /v1/topics/t/messages?from=7").problem(416, "OFFSET_OUT_OF_RANGE", "").has("from", "0").has("to", "6")
	})
}

func TestLargeMessagesEndAResponseEarly(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		for range 10 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 1<<20))
		}
		r := a.ok("GET /v1/topics/t/messages")
		require.Equal(t, "8 8 true", fmt.Sprint(strings.Count(r.body, "\n"), " ", r.offsets(), " ", r.Header.Get("Millrace-More")))
		require.Equal(t, 8, strings.Count(a.ok("POST /v1/topics/t/queues/q/receive?max=10").body, `"receipt"`))
		a.ok("GET /v1/topics/t/queues/q").has("counts.leased", "8").has("counts.ready", "2")
	})
}

func TestLongPollsWaitForAMessage(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 3)
		empty := a.ok("GET /v1/topics/t/messages?wait=2m").has("*.value", "")
		require.Equal(t, "0.0.0", empty.offsets())

		waiting := a.start("GET /v1/topics/t/messages?wait=1m&key=wanted&limit=2")
		a.ok("POST /v1/topics/t/messages?key=other&partition=0", "not selected")
		a.killLinks()
		require.Empty(t, waiting)
		a.lines().ok("POST /v1/topics/t/messages?key=wanted&partition=2", `{"value":"a"}`, `{"value":"b"}`, `{"value":"c"}`)
		r := (<-waiting).has("*.value", "a b")
		require.Equal(t, "1.0.2 true", r.offsets()+" "+r.Header.Get("Millrace-More"))

		waiting = a.start("GET /v1/topics/t/messages?from=end&wait=1m")
		a.ok("DELETE /v1/topics/t")
		(<-waiting).problem(404, "UNKNOWN_TOPIC", "")
	})
}

// events is an open event stream.
type events struct {
	t    *testing.T
	body io.ReadCloser
	in   *bufio.Reader
	id   string // of the last complete event with data, which is what Firefox resumes from
}

func (a *api) follow(line string) *events {
	r, err := a.http.Do(a.with("Accept", "text/event-stream").request(context.Background(), line, ""))
	require.NoError(a.t, err)
	require.Equal(a.t, "200 text/event-stream", fmt.Sprint(r.StatusCode, " ", r.Header.Get("Content-Type")))
	a.t.Cleanup(func() { r.Body.Close() })
	return &events{t: a.t, body: r.Body, in: bufio.NewReader(r.Body)}
}

// event returns the type and data of the next event, or nothing at the end of the stream.
func (e *events) event() (kind, data string) {
	for id := e.id; ; {
		line, err := e.in.ReadString('\n')
		if err != nil {
			return "", ""
		}
		switch name, value, _ := strings.Cut(strings.TrimSuffix(line, "\n"), ": "); {
		case name == "id":
			id = value
		case name == "event":
			kind = value
		case name == "data":
			data = value
		case name == "" && data != "":
			e.id = id
			return kind, data
		}
	}
}

// next returns the data of the next event that is not a cursor event.
func (e *events) next() string {
	for {
		if kind, data := e.event(); kind != "cursor" {
			return data
		}
	}
}

func TestEventStreamsFollowAndResume(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		a.ok("POST /v1/topics/t/messages?partition=1", "before")
		e := a.follow("GET /v1/topics/t/messages")
		a.lines().ok("POST /v1/topics/t/messages?partition=0", `{"value":"two\nlines"}`, `{"value":"second"}`)
		require.Contains(t, e.next(), `"value":"two\nlines"`)
		require.Regexp(t, `^1\.1~\d+$`, e.id)
		require.NoError(t, e.body.Close())

		e = a.with("Last-Event-ID", e.id).follow("GET /v1/topics/t/messages?from=start")
		require.Contains(t, e.next(), `"second"`)
		a.killLinks()
		a.ok("PATCH /v1/topics/t", `{"settings":{"partitions":40}}`)
		a.ok("POST /v1/topics/t/messages?partition=39", "in a new partition")
		require.Contains(t, e.next(), "in a new partition")
		testenv.Sleep(5 * time.Minute)
		a.fill("t", 300)
		seen := map[string]bool{}
		for range 300 {
			seen[e.next()] = true
		}
		require.Len(t, seen, 300)
		a.ok("DELETE /v1/topics/t")
		require.Contains(t, e.next(), "UNKNOWN_TOPIC")
		require.Empty(t, e.next())
		require.Zero(t, a.stat("subscriptions"))
	})
}

func TestAStreamThatIsNotReadIsClosed(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.follow("GET /v1/topics/t/messages")
		require.Equal(t, uint64(1), a.stat("subscriptions"))
		for range 8 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 1<<20))
		}
		testenv.Sleep(5 * time.Minute)
		require.Zero(t, a.stat("connections"))
	})
}

func TestShutdownEndsWaitingRequests(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 2)
		poll, receive, e := a.start("GET /v1/topics/t/messages?wait=5m"), a.start("POST /v1/topics/t/queues/q/receive?wait=5m"), a.follow("GET /v1/topics/t/messages")
		ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
		defer cancel()
		require.NoError(t, a.server.Shutdown(ctx))
		require.Equal(t, 200, (<-poll).StatusCode)
		(<-receive).has("messages", "[]")
		require.Empty(t, e.next())
		require.Zero(t, a.stat("connections"))
	})
}

func TestShutdownDoesNotWaitForAStreamThatIsNotRead(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		a.follow("GET /v1/topics/t/messages")
		for range 8 {
			a.ok("POST /v1/topics/t/messages", strings.Repeat("x", 1<<20))
		}
		testenv.Sleep(time.Second)
		ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
		defer cancel()
		require.NoError(t, a.server.Shutdown(ctx))
	})
}
