package peer

import (
	"io"
	"log"
	"sync/atomic"
	"time"

	"github.com/nsqio/go-nsq"
)

var nsqd = Maker{Name: "nsq", Binary: "nsqd", Ask: []string{"nsqd", "--version"}, New: func() Peer { return &nsqPeer{} },
	Levels: map[Level]string{Default: "in memory; messages beyond 10,000 go to disk", Strongest: "passed to its disk queue, which fsyncs after each message"},
	Notes:  map[string]string{"C": "a queue: reading acks each message"},
}

const nsqAddr = "127.0.0.1:14150"

type nsqPeer struct{ connections }

type nsqStopper func()

func (stop nsqStopper) Close() error {
	stop()
	return nil
}

func (p *nsqPeer) Start(level Level, dir string) (*Process, error) {
	args := []string{"-tcp-address", nsqAddr, "-http-address", "127.0.0.1:14151", "-https-address", "", "-data-path", dir, "-log-level", "error", "-max-rdy-count", "10000", "-max-req-timeout", "1h"}
	if level == Strongest {
		args = append(args, "-mem-queue-size", "0", "-sync-every", "1")
	}
	proc, err := Launch(dir, nil, "nsqd", args...)
	if err != nil {
		return nil, err
	}
	return proc, listening(nsqAddr, 10*time.Second)
}

func (p *nsqPeer) Prepare(use Use) error {
	if use != ForDelay {
		return nil
	}
	if err := p.consumer(2500, -1, func([]byte) {}); err != nil { // makes the channel
		return err
	}
	p.Close()
	p.list = nil
	time.Sleep(6 * time.Second) // the broker looks for new channels each 5 s
	return nil
}

func (p *nsqPeer) producer() (*nsq.Producer, error) {
	addr, err := p.via(nsqAddr)
	if err != nil {
		return nil, err
	}
	w, err := nsq.NewProducer(addr, nsq.NewConfig())
	if err != nil {
		return nil, err
	}
	w.SetLogger(log.New(io.Discard, "", 0), nsq.LogLevelError)
	p.keep(nsqStopper(w.Stop))
	return w, w.Ping()
}

func (p *nsqPeer) Batch(int) (func([][]byte) error, error) {
	w, err := p.producer()
	return func(messages [][]byte) error { return w.MultiPublish("t", messages) }, err
}

// nsqAnswers returns a channel for a producer's responses, and a function that waits for all of them.
func nsqAnswers(sent *atomic.Int64) (chan *nsq.ProducerTransaction, func() error) {
	answers := make(chan *nsq.ProducerTransaction, 1000)
	var answered atomic.Int64
	var failed atomic.Pointer[error]
	go func() {
		for a := range answers {
			if a.Error != nil {
				failed.CompareAndSwap(nil, &a.Error)
			}
			answered.Add(1)
		}
	}()
	return answers, func() error {
		for answered.Load() < sent.Load() {
			time.Sleep(time.Millisecond)
		}
		if err := failed.Load(); err != nil {
			return *err
		}
		return nil
	}
}

// Stream gathers batches of 1,000 messages: the broker answers in sequence on a connection.
func (p *nsqPeer) Stream(id int) (func([][]byte) error, func() error, error) { return gathered(p, id) }

// consumer starts a consumer. buffer -1 has the broker write each message at once, 0 is its default.
func (p *nsqPeer) consumer(inflight int, buffer int64, see func([]byte)) error {
	cfg := nsq.NewConfig()
	cfg.MaxInFlight = inflight
	if buffer != 0 {
		cfg.OutputBufferSize = buffer
	} else {
		cfg.OutputBufferTimeout = 25 * time.Millisecond
	}
	c, err := nsq.NewConsumer("t", "c", cfg)
	if err != nil {
		return err
	}
	c.SetLogger(log.New(io.Discard, "", 0), nsq.LogLevelError)
	c.AddHandler(nsq.HandlerFunc(func(m *nsq.Message) error {
		see(m.Body)
		return nil
	}))
	p.keep(nsqStopper(c.Stop))
	addr, err := p.via(nsqAddr)
	if err != nil {
		return err
	}
	return c.ConnectToNSQD(addr)
}

func (p *nsqPeer) Read(n int, see func([]byte)) error {
	done := make(chan struct{})
	err := p.consumer(2500, 0, func(b []byte) {
		see(b)
		if n--; n == 0 {
			close(done)
		}
	})
	if err == nil {
		<-done
	}
	return err
}

func (p *nsqPeer) Single() (func([]byte) error, error) {
	w, err := p.producer()
	var sent atomic.Int64
	answers, _ := nsqAnswers(&sent)
	return func(b []byte) error { return w.PublishAsync("t", b, answers) }, err
}

func (p *nsqPeer) Follow(see func([]byte)) error { return p.consumer(2500, -1, see) }

func (p *nsqPeer) Work(workers, n int, see func([]byte)) error {
	var seen atomic.Int64
	done := make(chan struct{})
	for range workers {
		err := p.consumer(100, 0, func(b []byte) {
			see(b)
			if seen.Add(1) == int64(n) {
				close(done)
			}
		})
		if err != nil {
			return err
		}
	}
	<-done
	return nil
}

func (p *nsqPeer) Schedule() (func([]byte, time.Time) error, func() error, error) {
	w, err := p.producer()
	var sent atomic.Int64
	answers, flush := nsqAnswers(&sent)
	return func(b []byte, due time.Time) error {
		sent.Add(1)
		return w.DeferredPublishAsync("t", time.Until(due), b, answers)
	}, flush, err
}
