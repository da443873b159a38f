package main

import (
	"context"
	"errors"
	"io"
	"log"
	"net"
	"net/http"
	"os"

	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// emptyArg is the first argument that makes this program serve an empty net/http handler: emptyArg ADDR.
const emptyArg = "empty-handler"

// The empty server shows what the requests of a job cost in Go. It answers every request with the same job. It is a copy
// of this program, so that its CPU time is apart from that of the clients.
const emptyAnswer = `{"messages":[{"receipt":"0123456789abcdef0123456789abcdef","attempt":1,"value":"job"}]}`

// serveIfEmptyServer does not return in that copy.
func serveIfEmptyServer() {
	if len(os.Args) != 3 || os.Args[1] != emptyArg {
		return
	}
	log.Fatal(http.ListenAndServe(os.Args[2], http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if _, err := io.Copy(io.Discard, r.Body); err == nil {
			_, _ = io.WriteString(w, emptyAnswer) // the client reports a broken connection
		}
	})))
}

func (r *run) openEmptyServer(ctx context.Context, c *contender) error {
	self, err := os.Executable()
	if err != nil {
		return err
	}
	addrs, err := peer.FreeAddrs(1)
	if err != nil {
		return err
	}
	addr := addrs[0]
	c.driver = emptyQueue{web{native{workload: c.workload}, peer.WebQueue{HTTP: newHTTPClient(), API: addr}}}
	c.server, err = startServer(ctx, r.dir, func(ctx context.Context, s *server) error {
		pid, err := s.launch("empty", self, emptyArg, addr)
		if err != nil {
			return err
		}
		s.brokers = []int{pid}
		return s.retry(ctx, func() error {
			conn, err := net.Dial("tcp", addr)
			if err != nil {
				return err
			}
			return conn.Close()
		})
	})
	return err
}

// emptyQueue sends the requests of workers to the empty server, which needs no topic and no backlog.
type emptyQueue struct{ web }

func (emptyQueue) create(context.Context, string) error { return nil }

func (emptyQueue) remove(context.Context, string) error { return nil }

func (emptyQueue) count(context.Context, string) (int, error) { return 0, errors.ErrUnsupported }

func (emptyQueue) producer(context.Context, string, int) (*producer, error) {
	return idleProducer(), nil
}
