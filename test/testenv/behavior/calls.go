package behavior

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/jobwire"
)

// Question is a call to the queue q.
type Question struct {
	Key, Value  string // an empty key is none
	Timeout     time.Duration
	MaxAttempts uint16 // 0 = the default
}

// callCases need Interface.Ask.
var callCases = []testCase{
	{"each call gets its own answer, of any bytes and size", nil, func(s *scene) {
		s.queue("q")
		answers := steps{
			"text":   {Returns: ResultText},
			"none":   {},
			"binary": {Returns: "\xff\x00\xfe"},
			"large":  {Returns: strings.Repeat("\xff\x00", 100_000)},
		}
		s.work(Worker{Slots: 4, Start: answers.start})
		var callers sync.WaitGroup
		for question, step := range answers {
			callers.Go(func() {
				answer, err := s.ask(Question{Value: question})
				assert.NoError(s, err)
				assert.True(s, answer == step.Returns, "%s got %.20q", question, answer)
			})
		}
		callers.Wait()
	}},

	{"a failed call reaches its caller, and leaves no dead letter", nil, func(s *scene) {
		s.queue("q", "backoff_min=100ms")
		s.work(Worker{Start: steps{"fails": {Result: Fail}, "twice": {Result: Fail}, "rejected": {Result: Dead}}.start})
		for _, question := range []Question{{Value: "fails"}, {Value: "twice", MaxAttempts: 2}, {Value: "rejected"}} {
			_, err := s.ask(question)
			require.ErrorContains(s, err, Reason)
			require.NotContains(s, err.Error(), "max-attempts")
		}
		s.ran("fails#1", "twice#1", "twice#2", "rejected#1")

		// This is what a handler publishes if it forwards a call with its headers.
		forwarded := client.Message{Topic: Topic, Value: []byte("rejected")}
		forwarded.SetHeader(jobwire.HeaderCall, []byte("q"))
		p, err := s.admin.NewProducer()
		s.ok(err)
		s.ok(p.Async(forwarded, nil))
		s.ok(p.Close(s.Context()))
		s.awaitCounts("q", counts{Dead: 4})
		require.Equal(s, []string{"rejected"}, valuesOf(s.stored(Topic+protocol.DeadLetterSuffix)))
	}},

	{"a call does not start after its caller has given up", nil, func(s *scene) {
		s.queue("q", "dead_expired=yes")
		_, err := s.ask(Question{Value: "late", Timeout: s.ample(time.Second)})
		require.ErrorContains(s, err, "no answer")
		s.sleep(time.Second)
		s.work(Worker{})
		_, err = s.ask(Question{Value: "in time"})
		s.ok(err)
		s.awaitCounts("q", counts{Acked: 1, Dead: 1})
		s.ran("in time#1")
		_, err = s.admin.DescribeTopic(s.Context(), Topic+protocol.DeadLetterSuffix)
		require.ErrorIs(s, err, protocol.UnknownTopic)
	}},

	{"a replaced call does not get the answer to another question", nil, func(s *scene) {
		s.queue("q", "latest=yes")
		failure := make(chan error, 1)
		go func() {
			_, err := s.ask(Question{Key: "k", Value: "first"})
			failure <- err
		}()
		s.awaitCounts("q", counts{Ready: 1})
		s.publish(Message{Key: "k", Value: "second"})
		s.work(Worker{Results: true})
		require.ErrorContains(s, <-failure, jobwire.ReasonSuperseded)
	}},

	{"a call outlasts a killed broker", []Feature{Outages}, func(s *scene) {
		s.queue("q")
		answered := s.background(func(context.Context) error {
			answer, err := s.ask(Question{Value: "a"})
			if err == nil && answer != ResultText {
				return fmt.Errorf("the answer is %q", answer)
			}
			return err
		})
		s.awaitCounts("q", counts{Ready: 1})
		s.kill()
		s.work(Worker{Results: true})
		s.ok(answered())
		s.ran("a#1")
	}},
}

// ask makes a call through the interface, by default with ample time.
func (s *scene) ask(q Question) (answer string, err error) {
	if q.Timeout == 0 {
		q.Timeout = 2 * patience
	}
	return s.in.Ask(s.Context(), s.at, q)
}
