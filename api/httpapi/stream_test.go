package httpapi_test

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/api/httpapi"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
)

const (
	getMessages  = "GET /v1/topics/t/messages"
	postMessages = "POST /v1/topics/t/messages"
)

// expect requires that the next event has a type and contains a text.
func (e *events) expect(kind, text string) *events {
	e.t.Helper()
	got, data := e.event()
	require.Equal(e.t, kind, got, data)
	require.Contains(e.t, data, text)
	return e
}

// resume closes a stream and continues it.
func (a *api) resume(e *events, line string) *events {
	require.NoError(a.t, e.body.Close())
	next := a.with("Last-Event-ID", e.id).follow(line)
	next.id = e.id
	return next
}

func TestAStreamResumesWithoutAGap(t *testing.T) {
	for _, partitions := range []int{1, 40} {
		run(t, func(t *testing.T, a *api) {
			a.topic("t", partitions)
			a.ok(postMessages, "before")
			e := a.follow(getMessages).expect("cursor", "{}")
			a.ok(postMessages, "in the first gap")
			e = a.resume(e, getMessages).expect("cursor", "").expect("", "in the first gap")
			if partitions > 32 {
				e.expect("cursor", "")
			}
			a.ok(postMessages, "in the second gap")
			a.resume(e, getMessages).expect("cursor", "").expect("", "in the second gap")
			a.ok(getMessages+"?cursor="+e.id).has("*.value", "in the second gap")

			// The last message is another one by the time of the reconnect.
			e = a.follow(getMessages+"?from=-1&key=k").expect("cursor", "")
			a.lines().ok(postMessages+"?key=k", `{"value":"first"}`, `{"value":"second"}`)
			a.resume(e, getMessages+"?from=-1&key=k").expect("cursor", "").expect("", "first")
		})
	}
}

func TestAQuietStreamSendsOnlyComments(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.topic("t", 1)
		e, began := a.follow(getMessages).expect("cursor", ""), time.Now()
		line, err := e.in.ReadString('\n')
		require.NoError(t, err)
		require.Equal(t, ":\n 15s", fmt.Sprint(line, " ", time.Since(began)))
	})
}

func TestAStreamContinuesAtTheStartOfARecreatedTopic(t *testing.T) {
	for _, stored := range []int{1, 5} { // fewer and more than the cursor has passed
		run(t, func(t *testing.T, a *api) {
			a.topic("t", 2)
			a.fill("t", 4)
			e := a.follow(getMessages).expect("cursor", "")
			a.ok("DELETE /v1/topics/t")
			e.expect("problem", `"code":"UNKNOWN_TOPIC"`)
			a.with("Accept", "text/event-stream", "Last-Event-ID", e.id).do(getMessages).problem(404, "UNKNOWN_TOPIC", "")
			a.fill("t", stored)
			a.do(getMessages+"?cursor="+e.id).problem(416, "OFFSET_OUT_OF_RANGE", "created again")
			e = a.resume(e, getMessages).expect("reset", "")
			a.resume(e, getMessages).expect("cursor", "").expect("", `"offset":0`)
		})
	}
}

func TestErrorsThatARetryCannotCureEndAStream(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.fill("t", 3)
		for id, status := range map[string]int{"x": 400, "1.1": 400, "1~x": 400, "@x": 400, "9": 416} {
			require.Equal(t, status, a.with("Accept", "text/event-stream", "Last-Event-ID", id).do(getMessages).StatusCode, id)
		}
		a.with("Last-Event-ID", "2").follow(getMessages).expect("cursor", "").expect("", `"offset":2`) // an id without the topic's ID
	})
}

func TestStreamsOutlastALossOfQuorum(t *testing.T) {
	runCluster(t, func(t *testing.T, c *clustertest.Cluster, on []*api) {
		a := on[0]
		a.ok(postMessages, "before")
		old := a.follow(getMessages).expect("cursor", "")
		c.Nodes[0].Isolate()
		testenv.Sleep(5 * time.Second)
		old.expect("problem", `"retriable":true`)
		old = a.resume(old, getMessages).expect("problem", "NO_QUORUM")
		fresh := a.follow(getMessages).expect("problem", "NO_QUORUM")
		c.Await("a publish", func() bool { return on[1].do(postMessages, "meanwhile").StatusCode == http.StatusOK })
		testenv.Sleep(time.Second)
		for _, e := range []*events{old, fresh} {
			on[2].resume(e, getMessages).expect("cursor", "").expect("", "meanwhile")
		}
	})
}

func TestAThrottledLoginPostponesAStream(t *testing.T) {
	runSecured(t, func(t *testing.T, s secured) {
		s.as("root", password).topic("t", 1)
		s.api = serve(t, s.broker, func(o *httpapi.Options) { o.Guard, o.Strangers = s.guard, 40 })
		s.sendGuesses(30, "viewer", "")
		viewer := s.as("viewer", password)
		e := viewer.follow(getMessages).expect("problem", "THROTTLED")
		testenv.Sleep(time.Minute)
		s.as("root", password).ok(postMessages, "meanwhile")
		viewer.resume(e, getMessages).expect("cursor", "").expect("", "meanwhile")
		s.as("root", "wrong").with("Accept", "text/event-stream").do(getMessages).problem(401, "UNAUTHENTICATED", "")
	})
}

func TestAPlusInAQueryNeedsNoEscaping(t *testing.T) {
	run(t, func(t *testing.T, a *api) {
		a.ok(postMessages, "now")
		for _, at := range []string{"2000-01-02T01:00:00+01:00", "2000-01-02T01:00:00.0+0100", "2000-01-02+01:00++01", "2000-01-02+00:00", url.QueryEscape("2000-01-02T01:00+01:00")} {
			a.ok(postMessages+"?at="+at, "later")
		}
		require.Equal(t, 5, strings.Count(a.ok("GET /v1/topics/t/delayed").body, `"due":"2000-01-02T00:00:00Z"`))
		a.ok(getMessages+"?from=2000-01-01T00:30:00+01:00").has("*.value", "now")
	})
}
