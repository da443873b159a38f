//go:build clients

package behavior

import (
	"net/http"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
)

// flowFaultCases cover what a worker does about lost and refused requests for flows.
var flowFaultCases = []testCase{
	{"successors are stored once after lost requests and answers", nil, func(s *scene) {
		s.queue("q", "backoff_min=0", "visibility="+s.ample(time.Second).String())
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Wait: time.Minute}
		s.inject(faults{"ack": {loseRequest, refuse(503, "NO_QUORUM"), loseAnswer}})
		s.work(Worker{Start: steps{"a": {Then: []string{"b"}}, "b": {Returns: "done"}}.start})
		s.awaitCounts("q", counts{Acked: 2})
		require.ElementsMatch(s, []string{"a", "b"}, valuesOf(s.stored(Topic, client.IncludeQueueOnly())))
		status, err := s.in.Status(s.Context(), s.at, Lookup{Receipt: job.Receipt, Queue: "q", Follow: true})
		s.ok(err)
		require.Equal(s, "done", status.Result)
	}},

	{"a refused flow fails its attempt, and an invalid one its job", nil, func(s *scene) {
		s.queue("q", "backoff_min=0", "visibility=1h")
		s.inject(faults{"ack": {refuse(403, "DENIED"), refuse(501, "UNSUPPORTED")}})
		tooMany := &Batch{Parts: make([]string, 10_001), Callback: "callback"}
		s.work(Worker{Start: steps{"a": {Then: []string{"b"}}, "large": {Batch: tooMany}}.start})
		s.status(Lookup{Receipt: s.publish(Message{Value: "a"}), Wait: time.Minute}, "acked", 1)
		refused := s.status(Lookup{Receipt: s.publish(Message{Value: "large"}), Wait: time.Minute}, "dead", 1)
		require.Regexp(s, "the flow was refused: .*10,?000", refused.Error)
		s.ran("a#1", "a#2", "a#3", "b#1", "large#1")
	}},

	{"a callback does not run without its parts", nil, func(s *scene) {
		s.queue("q", "backoff_min=0")
		s.inject(faults{"parts": {refuse(403, "DENIED"), loseAnswer, refuse(503, "NO_QUORUM")}})
		s.work(Worker{Start: steps{"a": {Batch: &Batch{Parts: []string{"part"}, Callback: "callback"}}}.start})
		status := s.status(Lookup{Receipt: s.publish(Message{Value: "a"}), Wait: time.Minute}, "acked", 2)
		require.Contains(s, status.Error, "cannot read the parts")
		s.ran("a#1", "part#1", "callback#2")
		require.Equal(s, []Part{{State: "acked"}}, s.log()[2].Parts)
	}},

	{"large results do not share a request, and a proxy's refusal of one is reported", nil, func(s *scene) {
		const proxyLimit = 1 << 20 // as in nginx
		s.queue("q")
		jobs := s.publishMany(true, numbered(4, "")...)
		s.proxy(func(w http.ResponseWriter, r *http.Request, broker http.Handler) {
			if len(bodyOf(r)) > proxyLimit {
				http.Error(w, "too large", http.StatusRequestEntityTooLarge)
				return
			}
			broker.ServeHTTP(w, r)
		})
		finish := make(chan struct{})
		s.work(Worker{Slots: 4, Start: func(j Job) Step {
			size := proxyLimit * 2 / 3
			if j.Value == "0" {
				size = proxyLimit
			}
			return Step{Takes: time.Hour, Finish: finish, Returns: strings.Repeat("x", size)}
		}})
		s.awaitRuns(4)
		close(finish)
		results := s.waitMany(jobs)
		require.Contains(s, results[0].ResultError, "413")
		for _, result := range results[1:] {
			require.Equal(s, proxyLimit*2/3, len(result.Result))
		}
	}},

	{"progress returns after a failover", nil, func(s *scene) {
		s.queue("q", "visibility=9s")
		job := Lookup{Receipt: s.publish(Message{Value: "a"}), Queue: "q"}
		finish := make(chan struct{})
		defer close(finish)
		var reports atomic.Int32 // a later attempt must not be what restores the text
		s.work(Worker{Start: func(Job) Step {
			step := Step{Takes: time.Hour, Finish: finish}
			if reports.Add(1) == 1 {
				step.Progress = "half"
			}
			return step
		}})
		shown := func() bool {
			status, err := s.in.Status(s.Context(), s.at, job)
			return err == nil && status.Progress == "half"
		}
		require.True(s, s.eventually(shown))
		s.kill()
		require.True(s, s.eventually(shown))
	}},
}
