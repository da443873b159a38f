package monitoring

import (
	nethttp "net/http"
	"os"
	"runtime"
	"time"

	"github.com/millrace-mq/millrace/broker"
)

// vars is the answer of /varz.
type vars struct {
	Schema    int       `json:"schema"`
	Version   string    `json:"version"`
	Revision  string    `json:"revision"`
	GoVersion string    `json:"go_version"`
	PID       int       `json:"pid"`
	HTTP      string    `json:"http"`
	Started   time.Time `json:"started"`
	Uptime    float64   `json:"uptime_seconds"`
	Status    string    `json:"status"` // as of /healthz
	Problems  []Problem `json:"problems"`

	HTTPConnections int64  `json:"http_connections"`
	HTTPRefused     uint64 `json:"http_connections_refused"`
	GoMaxProcs      int    `json:"gomaxprocs"`

	Stats map[string]uint64 `json:"stats"` // numbers of STATS by name
}

// varz responds with the state, the problems and all values of STATS, as JSON.
func (s *Server) varz(w nethttp.ResponseWriter, _ *nethttp.Request) {
	v := vars{Schema: 1, Version: s.options.Version, Revision: s.options.Revision, GoVersion: s.options.GoVersion, PID: os.Getpid(), HTTP: s.addr,
		Started: s.began.UTC(), Uptime: time.Since(s.began).Seconds(), Status: s.now().String(), Problems: []Problem{},
		HTTPConnections: s.open.Load(), HTTPRefused: s.refused.Load(), GoMaxProcs: runtime.GOMAXPROCS(0), Stats: map[string]uint64{}}
	s.withBroker(func(b *broker.Broker, c Clients) {
		v.Problems = append(v.Problems, problems(b, c)...)
		for _, it := range c.Stats() {
			v.Stats[it.Name] = it.Value
		}
	})
	if len(v.Problems) > 0 && s.now() == serving {
		v.Status = "unwell"
	}
	s.json(w, nethttp.StatusOK, &v)
}
