package main

import (
	"context"
	"net/http"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// web uses a queue through the HTTP API of the first node, or through the SQS gateway. The Go client publishes its
// backlogs.
type web struct {
	native
	queue peer.WebQueue // without its topic
}

func openWeb(viaSQS bool) func(*run, context.Context, *contender) error {
	return func(r *run, ctx context.Context, c *contender) (err error) {
		c.withAPI = !viaSQS
		queue := peer.WebQueue{HTTP: &http.Client{Transport: &http.Transport{MaxIdleConnsPerHost: 64}}}
		c.server, err = startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
			s.useBuild(c.side.programs)
			if err := r.startNodes(ctx, s, c.workload); err != nil || !viaSQS {
				return err
			}
			gateway, err := s.serve(ctx, "millrace-gateway", "--sqs", anyPort, "--addr", s.native.addr)
			if err != nil {
				return err
			}
			s.gateways = []int{gateway.PID}
			queue.Gateway = gateway.SQS
			return nil
		})
		if err != nil {
			return err
		}
		queue.API = c.server.api
		c.driver = web{native{c.server.native, c.workload}, queue}
		return nil
	}
}

func (w web) queueOf(topic string) peer.WebQueue {
	queue := w.queue
	queue.Topic = topic
	return queue
}

func (w web) create(ctx context.Context, topic string) error {
	if err := w.native.create(ctx, topic); err != nil {
		return err
	}
	return w.queueOf(topic).Create()
}

func (w web) producer(ctx context.Context, topic string, number int) (*producer, error) {
	if w.workload.batch > 1 {
		return w.native.producer(ctx, topic, number)
	}
	queue := w.queueOf(topic)
	p := idleProducer()
	p.send = func(_ context.Context, _, value []byte) { p.failed.set(queue.Send(value)) }
	return p, nil
}

// work gives each client four connections that take ten jobs at a time.
func (w web) work(ctx context.Context, topic string, clients int, handle func()) error {
	return w.queueOf(topic).Work(ctx, 4*clients, 10, handle)
}
