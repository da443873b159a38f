package serve

import (
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/systemd"
)

// Timing of notifications to the service manager.
const (
	startBeat = 5 * time.Second  // between notifications during startup
	startMore = 30 * time.Second // timeout extension that each one requests
	stuckTime = 10 * time.Second // the process is stuck if it has not read the clock for this long
)

// service notifies the service manager that started the broker, if any. It sends watchdog pings only while the broker
// is responsive.
type service struct {
	notify    *systemd.Notifier
	log       *slog.Logger
	listeners map[string]net.Listener // not taken yet, by name

	opened, total atomic.Int64 // partitions, while the broker starts
	server        atomic.Pointer[server.Server]
	leaving       atomic.Bool
	stop          chan struct{}
	joined        sync.WaitGroup
}

// newService connects to the service manager. It fails if that is unreachable or passed invalid sockets.
func newService(c *cli.Call, log *slog.Logger) (*service, error) {
	notify, err := systemd.Dial(c.Getenv, os.Getpid())
	if err != nil {
		return nil, cli.WithCode(cli.ExitRuntime, err) // not the exit code for an unreachable broker
	}
	listeners, err := systemd.Listeners(c.Getenv, os.Getpid())
	if err != nil {
		return nil, cli.WithCode(cli.ExitRuntime, errors.Join(err, notify.Close()))
	}
	s := &service{notify: notify, log: log, listeners: listeners, stop: make(chan struct{})}
	if notify != nil {
		s.logFailure(notify.Starting("starting", startMore))
		s.joined.Go(s.beat)
	}
	return s, nil
}

// listener returns the socket that the service manager passed under a name, or nil. The caller then owns it. If the
// manager passed only one socket and it is not named http, that one is for clients.
func (s *service) listener(name string) net.Listener {
	l := s.listeners[name]
	if l == nil && name == "client" && len(s.listeners) == 1 {
		for other := range s.listeners {
			if other != "http" {
				name, l = other, s.listeners[other]
			}
		}
	}
	delete(s.listeners, name)
	return l
}

// progress records the progress of startup. It is safe for concurrent use.
func (s *service) progress(done, total int) {
	s.opened.Store(int64(done))
	s.total.Store(int64(total))
}

// ready reports readiness. It logs unused sockets, which indicate an error in the unit file.
func (s *service) ready(status string, srv *server.Server) {
	for name := range s.listeners {
		s.log.Warn("the service manager passed a socket with an unknown name; use client or http", "name", name)
	}
	s.server.Store(srv)
	s.logFailure(s.notify.Ready(status))
}

// stopping reports that the broker is draining, and the maximum time that takes.
func (s *service) stopping(most time.Duration) {
	s.leaving.Store(true)
	s.logFailure(s.notify.Stopping("draining", most+startMore))
}

// close stops the notifications, and closes the connection to the service manager and any of its sockets that were not
// used.
func (s *service) close() {
	close(s.stop)
	s.joined.Wait()
	for _, l := range s.listeners {
		s.logFailure(l.Close())
	}
	s.logFailure(s.notify.Close())
}

// beat sends periodic notifications to the service manager until s.stop is closed. During startup they report the
// progress of recovery and extend the start timeout. While the broker serves, the watchdog is pinged only if the server
// is responsive, so that systemd restarts a stuck process. During a drain it is always pinged.
func (s *service) beat() {
	every := startBeat
	if w := s.notify.Watchdog(); w > 0 {
		every = min(every, w/2)
	}
	tick := time.NewTicker(every)
	defer tick.Stop()
	for {
		select {
		case <-s.stop:
			return
		case <-tick.C:
		}
		switch srv := s.server.Load(); {
		case s.leaving.Load():
			s.logFailure(s.notify.Alive())
		case srv == nil:
			// The server has not started yet.
			s.logFailure(s.notify.Starting(fmt.Sprintf("recovering: %d of %d partitions", s.opened.Load(), s.total.Load()), startMore))
			s.logFailure(s.notify.Alive())
		case srv.Beat() < stuckTime:
			s.logFailure(s.notify.Alive())
		default:
			s.log.Error("the process is stuck: not sending the watchdog notification to the service manager", "since", srv.Beat().String())
		}
	}
}

// logFailure logs the error of a notification, if there is one.
func (s *service) logFailure(err error) {
	if err != nil {
		s.log.Warn("cannot notify the service manager", "error", err)
	}
}
