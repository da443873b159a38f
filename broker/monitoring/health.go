package monitoring

import (
	"context"
	"encoding/json"
	"fmt"
	nethttp "net/http"
	"time"

	"github.com/millrace-mq/millrace/broker"
	status "github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const maxBeat = status.MaxBeat

// Problem is a condition that needs an operator's attention.
type Problem struct {
	Check string `json:"check"` // topic, storage, disk, damage, flush, clock, cluster or process
	Text  string `json:"problem"`
}

// health is the answer of /healthz.
type health struct {
	Status   string    `json:"status"` // ok, unwell, starting, draining or stopped
	Problems []Problem `json:"problems"`
	Notice   string    `json:"notice,omitempty"`
	Notices  []string  `json:"notices,omitempty"`
}

// livez reports whether the process is neither stuck nor exiting. The state of the disk and of partitions never fails
// it, because a restart would interrupt the healthy partitions and repair nothing. It always passes while the broker
// starts or drains.
func (s *Server) livez(w nethttp.ResponseWriter, _ *nethttp.Request) {
	if s.now() == stopped {
		s.text(w, nethttp.StatusServiceUnavailable, "stopped")
		return
	}
	s.okUnlessStuck(w, "alive")
}

// okUnlessStuck answers a probe with 200 and text. If the broker should be serving, but the server's periodic check of
// its connections has not run for maxBeat, the process counts as stuck and the answer is 503.
func (s *Server) okUnlessStuck(w nethttp.ResponseWriter, text string) {
	var beat time.Duration
	s.withBroker(func(_ *broker.Broker, c Clients) { beat = c.Beat() })
	if beat > maxBeat && s.now() == serving {
		s.text(w, nethttp.StatusServiceUnavailable, status.Stuck(beat))
		return
	}
	s.text(w, nethttp.StatusOK, text)
}

// readyz reports whether clients are served. A bad partition or a full disk does not fail it, because clients must
// still reach the other partitions, and consumers must drain the disk. A member that cannot serve fails it, except with
// ?exclude=cluster.
func (s *Server) readyz(w nethttp.ResponseWriter, r *nethttp.Request) {
	exclude := r.URL.Query().Get("exclude")
	if exclude != "" && exclude != "cluster" {
		s.text(w, nethttp.StatusBadRequest, "exclude must be cluster")
		return
	}
	switch s.now() {
	case serving:
		if err := s.unfit(); err != nil && exclude == "" {
			s.text(w, nethttp.StatusServiceUnavailable, err.Error())
			return
		}
		s.okUnlessStuck(w, "ready")
	case starting:
		s.text(w, nethttp.StatusServiceUnavailable, fmt.Sprintf("recovering since %s", time.Since(s.began).Round(time.Millisecond)))
	case draining:
		s.text(w, nethttp.StatusServiceUnavailable, "draining: clients are asked to leave")
	default:
		s.text(w, nethttp.StatusServiceUnavailable, "stopped")
	}
}

// unfit returns why clients should use another node, or nil.
func (s *Server) unfit() (err error) {
	s.withBroker(func(_ *broker.Broker, c Clients) {
		if member, ok := c.(interface{ Unfit() error }); ok {
			err = member.Unfit()
		}
	})
	return err
}

// clusterOf returns the cluster that the server is a member of, or nil.
func clusterOf(c Clients) adminwire.Admin {
	if member, ok := c.(interface{ ClusterAdmin() adminwire.Admin }); ok {
		return member.ClusterAdmin()
	}
	return nil
}

// restartz reports whether this node can be restarted safely: it would start again with the files on disk (not checked
// with ?exclude=config), and every partition would keep its quorum meanwhile. A standalone broker has no quorum to
// protect.
func (s *Server) restartz(w nethttp.ResponseWriter, r *nethttp.Request) {
	exclude := r.URL.Query().Get("exclude")
	if exclude != "" && exclude != "config" {
		s.text(w, nethttp.StatusBadRequest, "exclude must be config")
		return
	}
	if check := s.restartCheck.Load(); check != nil && exclude == "" && s.now() == serving {
		if err := (*check)(r.Context()); err != nil {
			s.text(w, nethttp.StatusServiceUnavailable, err.Error())
			return
		}
	}
	s.askCluster(w, r, adminwire.Admin.Restartable, "this node can be stopped", "standalone: no quorum depends on this broker")
}

// syncz reports whether this node's replicas have caught up, so that a rolling restart can go on to the next node.
func (s *Server) syncz(w nethttp.ResponseWriter, r *nethttp.Request) {
	s.askCluster(w, r, adminwire.Admin.Synced, "in sync", "standalone: this broker has no replicas")
}

// askCluster answers 200 if a serving broker passes the check or is standalone, and otherwise 503 with the reason.
func (s *Server) askCluster(w nethttp.ResponseWriter, r *nethttp.Request, check func(adminwire.Admin, context.Context) error, passed, standalone string) {
	var admin adminwire.Admin
	if !s.withBroker(func(_ *broker.Broker, c Clients) { admin = clusterOf(c) }) || s.now() != serving {
		s.text(w, nethttp.StatusServiceUnavailable, s.now().String())
		return
	}
	if admin == nil {
		s.text(w, nethttp.StatusOK, standalone)
		return
	}
	if err := check(admin, r.Context()); err != nil {
		s.text(w, nethttp.StatusServiceUnavailable, err.Error())
		return
	}
	s.text(w, nethttp.StatusOK, passed)
}

// healthz lists the current problems as JSON. It responds with 200 only if the broker is serving and has none.
func (s *Server) healthz(w nethttp.ResponseWriter, _ *nethttp.Request) {
	h := s.health()
	code := nethttp.StatusOK
	if h.Status != serving.String() {
		code = nethttp.StatusServiceUnavailable
	}
	s.json(w, code, h)
}

// health builds the answer of /healthz: the broker's problems, and notices of conditions that are not failures. Only a
// problem makes a serving broker "unwell". The endpoint has no authentication, so topics that are hidden from anonymous
// users are not named.
func (s *Server) health() health {
	h := health{Status: s.now().String(), Problems: []Problem{}}
	s.withBroker(func(b *broker.Broker, c Clients) {
		h.Problems = append(h.Problems, problems(b, c)...)
		h.Notices = status.LocalNotices(b.UpgradeState(), clusterOf(c))
		hidden := hiddenTopics(c)
		named := func(topic string) bool { return hidden == nil || !hidden(topic) }
		h.Notices = append(h.Notices, status.Describe(b.Warnings(), named, true)...)
		if m := c.Monitor(); m != nil {
			everyName := func(string) bool { return true }
			namedID := func(string) bool { return hidden == nil } // with auth = on, IDs are not shown without a login
			noContent := func(string) bool { return false }
			reader := status.Reader{Topic: named, Queue: everyName, ID: namedID, Content: noContent, Whole: true}
			h.Notices = append(h.Notices, m.Notices(reader)...)
			h.Notices = append(h.Notices, m.Credentials().Status().Notices(false)...)
		}
		if b.InMemory() > 0 {
			h.Notice = status.InMemoryNotice
		}
	})
	if len(h.Problems) > 0 && s.now() == serving {
		h.Status = "unwell"
	}
	return h
}

// problems lists what is wrong; what is wrong in hidden topics is only counted. It waits for no append and no flush.
func problems(b *broker.Broker, c Clients) (list []Problem) {
	report := b.Health()
	report.Beat = c.Beat()
	if m := c.Monitor(); m != nil {
		report.Certificates = m.Credentials().Status().Problems()
	}
	if admin := clusterOf(c); admin != nil {
		report.Cluster = admin.Problems()
	}
	hidden := hiddenTopics(c)
	for _, p := range report.Problems(func(topic string) bool { return hidden == nil || !hidden(topic) }) {
		list = append(list, Problem{p.Check, p.Text})
	}
	return list
}

// json answers with v, indented for people.
func (s *Server) json(w nethttp.ResponseWriter, code int, v any) {
	b, err := json.MarshalIndent(v, "", "  ")
	if err != nil { // only this package's own types are encoded
		panic("http: " + err.Error())
	}
	w.Header().Set("Content-Type", "application/json; charset=utf-8")
	w.WriteHeader(code)
	if _, err := w.Write(append(b, '\n')); err != nil {
		s.log.Debug("http: cannot write response", "error", err)
	}
}
