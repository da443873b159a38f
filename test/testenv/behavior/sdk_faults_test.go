//go:build clients

package behavior

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"path"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// fault answers a request in place of the broker.
type fault func(w http.ResponseWriter, r *http.Request, broker http.Handler)

func pass(w http.ResponseWriter, r *http.Request, broker http.Handler) { broker.ServeHTTP(w, r) }

func loseRequest(http.ResponseWriter, *http.Request, http.Handler) { panic(http.ErrAbortHandler) }

func loseAnswer(_ http.ResponseWriter, r *http.Request, broker http.Handler) {
	broker.ServeHTTP(httptest.NewRecorder(), r)
	panic(http.ErrAbortHandler)
}

func proxyError(w http.ResponseWriter, r *http.Request, broker http.Handler) {
	broker.ServeHTTP(httptest.NewRecorder(), r)
	http.Error(w, "upstream reset", http.StatusServiceUnavailable)
}

func hang(_ http.ResponseWriter, r *http.Request, _ http.Handler) {
	_, _ = io.Copy(io.Discard, r.Body) // only then does the server notice a disconnect
	<-r.Context().Done()
}

func refuse(status int, code string) fault {
	return func(w http.ResponseWriter, _ *http.Request, _ http.Handler) {
		w.Header().Set("Content-Type", "application/problem+json")
		w.WriteHeader(status)
		_, _ = io.WriteString(w, marshal(fields{"code": code, "detail": "injected"}))
	}
}

// faults are what happens to the first requests, by the name that routeOf gives them.
type faults map[string][]fault

// bodyOf returns the body of a request, which can still be read afterwards.
func bodyOf(r *http.Request) []byte {
	body, _ := io.ReadAll(r.Body) // the broker refuses a body that is cut short
	r.Body = io.NopCloser(bytes.NewReader(body))
	return body
}

// routeOf returns the last segment of the path. A batch is named like the route that would take its first item alone.
func routeOf(r *http.Request) string {
	route := path.Base(r.URL.Path)
	if route == "batch" && r.Method == http.MethodPost {
		return "messages"
	}
	if route == "settle" {
		var settle struct{ Items []struct{ Action string } }
		if json.Unmarshal(bodyOf(r), &settle) == nil {
			return settle.Items[0].Action
		}
	}
	return route
}

// proxy puts a handler before the first node, and makes it the driver's only address.
func (s *scene) proxy(handle fault) {
	broker := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "http", Host: s.at.Addrs[0]})
	proxy := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { handle(w, r, broker) }))
	s.Cleanup(func() {
		proxy.CloseClientConnections()
		proxy.Close()
	})
	s.at.Addrs = []string{proxy.Listener.Addr().String()}
}

func (s *scene) inject(f faults) {
	var mu sync.Mutex
	s.proxy(func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
		route := routeOf(r)
		mu.Lock()
		left := f[route]
		f[route] = left[min(1, len(left)):]
		mu.Unlock()
		if len(left) > 0 {
			left[0](w, r, broker)
		} else {
			broker.ServeHTTP(w, r)
		}
	})
}

func (s *scene) publishUnknown(m Message) {
	s.Helper()
	_, err := s.in.Driver.Publish(s.Context(), s.at, m)
	require.ErrorContains(s, err, "UNKNOWN_OUTCOME")
}

// faultCases cover what a client of the HTTP API does about lost and refused requests.
var faultCases = []testCase{
	{"a publish without an ID is repeated only if it was not stored", nil, func(s *scene) {
		s.inject(faults{"messages": {loseAnswer, proxyError, refuse(504, "TIMEOUT"), refuse(503, "NOT_LEADER"), refuse(429, "THROTTLED")}})
		for _, value := range []string{"a", "b", "c"} {
			s.publishUnknown(Message{Value: value})
		}
		s.publish(Message{Value: "d"})
		require.ElementsMatch(s, []string{"a", "b", "d"}, valuesOf(s.stored(Topic)))
	}},

	{"a publish with an ID is stored once or unknown", nil, func(s *scene) {
		s.inject(faults{"messages": {loseAnswer, refuse(403, "DENIED"), loseAnswer, proxyError}})
		s.publishUnknown(Message{Value: "a", ID: "a"})
		require.True(s, s.publish(Message{Value: "b", ID: "b"}).Duplicate)
		_, err := s.admin.EnsureTopic(s.Context(), Topic, client.TopicIDWindow(0))
		s.ok(err)
		s.inject(faults{"messages": {loseAnswer}})
		s.publishUnknown(Message{Value: "c", ID: "c"})
		require.ElementsMatch(s, []string{"a", "b", "c"}, valuesOf(s.stored(Topic)))
	}},

	{"after a lost answer, only the messages of a batch with IDs are repeated", nil, func(s *scene) {
		s.inject(faults{"messages": {loseAnswer}})
		outcomes := s.publishMany(true, Message{Value: "a"}, Message{Value: "b", ID: "b"})
		require.Contains(s, outcomes[0].Error, "UNKNOWN_OUTCOME")
		require.True(s, outcomes[1].Duplicate)
		require.ElementsMatch(s, []string{"a", "b"}, valuesOf(s.stored(Topic)))
	}},

	{"a result that is too large differs from none", nil, func(s *scene) {
		s.queue("q")
		s.work(Worker{Start: steps{"0": {Returns: strings.Repeat("x", 1<<20+1)}}.start})
		results := s.waitMany(s.publishMany(true, numbered(2, "")...))
		require.Contains(s, results[0].ResultError, "1048577 bytes")
		require.Equal(s, jobResult{State: "acked"}, results[1])
	}},

	{"a refusal does not hide an earlier try that may take effect", nil, func(s *scene) {
		for _, later := range []fault{refuse(403, "DENIED"), refuse(503, "NO_QUORUM")} {
			s.inject(faults{"tick": append([]fault{loseRequest}, slices.Repeat([]fault{later}, 100)...)})
			err := s.sdk().request(s.Context(), s.at, "PUT", "/cron/tick", fields{"every": "1h", "value": "a"}, nil)
			require.ErrorContains(s, err, "UNKNOWN_OUTCOME")
		}
	}},

	{"TLS to a plain port has no effect", nil, func(s *scene) {
		_, err := s.in.Driver.Publish(s.Context(), Endpoint{Addrs: []string{"https://" + s.at.Addrs[0]}}, Message{Value: "a"})
		require.ErrorContains(s, err, "UNAVAILABLE")
	}},

	{"workers and waits leave a frozen node", nil, func(s *scene) {
		s.queue("q")
		job := s.publish(Message{Value: "a"})
		healthy := s.at.Addrs[0]
		s.proxy(hang)
		s.at.Addrs = append(s.at.Addrs, healthy)
		s.work(Worker{})
		s.status(Lookup{Receipt: job, Wait: time.Minute}, "acked", 1)
	}},

	{"a worker repeats its requests", nil, func(s *scene) {
		s.queue("q", "visibility=9s")
		s.put(0, client.Normal, "a")
		flaky := []fault{loseRequest, refuse(503, "NO_QUORUM")}
		s.inject(faults{"receive": flaky, "extend": flaky, "ack": flaky})
		s.work(Worker{Start: always(Step{Takes: 10 * time.Second})})
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1")
	}},

	{"a worker leaves a hung node before its lease ends", nil, func(s *scene) {
		s.queue("q", "visibility=9s")
		s.put(0, client.Normal, "a")
		healthy := s.at.Addrs[0]
		s.inject(faults{"extend": {hang, hang, hang}})
		s.at.Addrs = append(s.at.Addrs, healthy)
		s.work(Worker{Start: always(Step{Takes: 10 * time.Second})})
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1")
	}},

	{"an ack leaves a hung node before the lease ends", nil, func(s *scene) {
		s.queue("q", "visibility=5s") // the drivers' timeout of one request
		s.put(0, client.Normal, "a")
		healthy := s.at.Addrs[0]
		s.inject(faults{"ack": {hang, hang, hang}})
		s.at.Addrs = append(s.at.Addrs, healthy)
		s.work(Worker{})
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1")
	}},

	{"a worker returns its running job if it receives that again", nil, func(s *scene) {
		s.outageQueue(noBackoff)
		job := s.publish(Message{Value: "a"})
		var delivered, lengthened, returned atomic.Bool
		s.proxy(func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
			if bytes.Contains(bodyOf(r), []byte(`"release"`)) { // it may follow an extension in its request
				returned.Store(true)
			}
			switch route := routeOf(r); {
			case route == "receive" && !delivered.Load():
				answer := httptest.NewRecorder()
				broker.ServeHTTP(answer, r)
				delivered.Store(strings.Contains(answer.Body.String(), `"receipt"`))
				s.sleep(moment) // the lease ends earlier than its arrival suggests
				w.WriteHeader(answer.Code)
				_, _ = answer.Body.WriteTo(w) // a worker that has left asks again
			case route == "receive" && !lengthened.Load(), route == "extend" && !returned.Load():
				loseRequest(w, r, broker)
			default:
				pass(w, r, broker)
			}
		})
		step, finish := untilFinished()
		s.work(Worker{Slots: 2, Start: always(step)})
		s.awaitRuns(1)
		s.lengthenNewLeases()
		lengthened.Store(true)
		require.True(s, s.eventually(returned.Load), "nothing was released after the jobs %v", s.jobs())
		s.soon("the reclaim", func() bool {
			status, err := s.in.Status(s.Context(), s.at, Lookup{Receipt: job, Queue: "q"})
			return err == nil && status.State == "leased" && status.Attempts == 1
		})
		finish()
		s.awaitCounts("q", counts{Acked: 1})
		s.ran("a#1")
		s.status(Lookup{Receipt: job}, "acked", 1)
	}},

	{"a job that is on its way at a stop is released", nil, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.put(0, client.Normal, "a")
		ctx, stop := context.WithCancel(s.Context())
		defer stop()
		s.inject(faults{"receive": {func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
			broker.ServeHTTP(w, r) // buffered until the handler returns
			stop()
			s.sleep(s.ample(0))
		}}})
		s.ok(s.in.Driver.Work(ctx, s.at, Worker{Queue: "q", Slots: 1, Start: always(Step{})}))
		require.Equal(s, counts{Accepted: 1, Ready: 1}, s.describe("q").Counts)
	}},

	{"a job that an ack brings during a stop is released", nil, func(s *scene) {
		s.queue("q", "max_attempts=1")
		s.put(0, client.Normal, "a", "b")
		ctx, stop := context.WithCancel(s.Context())
		defer stop()
		s.inject(faults{"ack": {func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
			stop()
			s.sleep(s.ample(0))
			broker.ServeHTTP(w, r)
		}}})
		s.ok(s.in.Driver.Work(ctx, s.at, Worker{Queue: "q", Slots: 1, Start: always(Step{})}))
		require.Equal(s, counts{Accepted: 2, Acked: 1, Ready: 1}, s.describe("q").Counts)
	}},

	{"acks bring the next jobs of a key whether or not the answer is streamed", nil, func(s *scene) {
		s.queue("q", "ordered=yes")
		s.putKeyed("a1", "a2", "a3", "a4", "a5")
		var acks, receives atomic.Int32
		s.proxy(func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
			switch route := routeOf(r); {
			case route == "receive" && acks.Load() > 0 && acks.Load() < 5:
				receives.Add(1)
			case route == "ack" && acks.Add(1)%2 == 0:
				r.Header.Del("Accept") // as a proxy may
			}
			broker.ServeHTTP(w, r)
		})
		s.work(Worker{Slots: 1})
		s.awaitCounts("q", counts{Acked: 5})
		s.ran("a1#1", "a2#1", "a3#1", "a4#1", "a5#1")
		require.Zero(s, receives.Load(), "receives between the acks")
	}},
}
