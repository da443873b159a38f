package native

import (
	"errors"
	"io"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/protocol"
)

const (
	silenceStep  = time.Second
	silenceLimit = 3       // steps without input after which a link ends; the first one sends a ping
	slowUpload   = 1 << 20 // bytes of an unanswered run that allow one more step
)

var errSilent = errors.New("the node did not answer a ping")

// silence ends a link to a node that hangs without closing its connections, so that another node can take over. It counts
// steps instead of time, so that a pause of this process is not blamed on the node.
type silence struct {
	link  *sharedLink
	input io.Reader
	heard atomic.Bool // since the last step
	waits atomic.Bool // for input; otherwise the reader is busy, for example with a wait for memory

	// guarded by the link's mu
	timer *time.Timer
	steps int
}

// watch wraps the link's input, and ends the link if that is silent while a request or a subscription depends on it.
func (l *sharedLink) watch(input io.Reader) io.Reader {
	l.mu.Lock()
	defer l.mu.Unlock()
	s := &silence{link: l, input: input}
	s.timer = time.AfterFunc(silenceStep, func() {
		if s.step() {
			l.abandon(errSilent)
		}
	})
	return s
}

func (s *silence) Read(p []byte) (int, error) {
	s.waits.Store(true)
	n, err := s.input.Read(p)
	s.heard.Store(true)
	s.waits.Store(false)
	return n, err
}

// step runs every silenceStep, and reports whether the node has been silent for too long. Silence counts only while an
// answer is due and the reader is waiting for input. The first silent step sends a ping, and a large unanswered run
// allows more steps.
func (s *silence) step() bool {
	l := s.link
	l.mu.Lock()
	defer l.mu.Unlock()
	if l.err != nil {
		return false
	}
	s.timer.Reset(silenceStep)
	largest := 0
	for _, h := range l.byID {
		for _, r := range h.runs {
			largest = max(largest, r.size)
		}
	}
	idle := len(l.calls) == 0 && largest == 0
	if s.heard.Swap(false) || !s.waits.Load() || idle {
		s.steps = 0
	} else if s.steps++; s.steps == 1 {
		var ping protocol.Header
		ping.PutPing(protocol.MagicPing, 0, 0)
		l.send(&ping, nil)
	}
	return s.steps >= silenceLimit+largest/slowUpload
}
