package monitoring

import (
	"bytes"
	"cmp"
	"compress/gzip"
	"io"
	nethttp "net/http"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/auth/certs"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/internal/platform"
)

// scrape is the state of one response of /metrics. It is reused for later ones.
//
// Ownership: one request at a time. Bounds: the size of one response, which is kept between requests.
type scrape struct {
	server *Server
	began  time.Time
	w      *metrics.Writer
	buf    []byte       // of the Writer
	out    bytes.Buffer // the whole response, so that nothing of the broker is locked while it is sent

	attached bool // the broker was attached
	stats    map[string]uint64
	counts   group.Counts // of all groups
	detail   detail
	process  platform.Process
	snapshot metrics.Snapshot

	certificates  []certs.Deadline
	filesOutdated bool // a certificate or secret cannot be reloaded
}

func newScrape() *scrape { return &scrape{stats: make(map[string]uint64, 128)} }

// metrics serves a scrape. Only a limited number of responses are built at once; sending one does not count toward that
// limit.
func (s *Server) metrics(w nethttp.ResponseWriter, r *nethttp.Request) {
	q := r.URL.Query()
	want := wanted{topic: q.Get("topic"), detail: s.options.Detail, series: s.options.MaxSeries}
	switch d := q.Get("detail"); d {
	case "":
	case "topic", "total":
		want.detail = d == "topic"
	default:
		nethttp.Error(w, "detail must be total or topic", nethttp.StatusBadRequest)
		return
	}
	want.detail = want.detail || want.topic != ""
	select {
	case s.scrapes <- struct{}{}:
	case <-r.Context().Done():
		return
	}
	sc := s.spare.Get().(*scrape)
	err := sc.build(s, want)
	<-s.scrapes
	if err == nil {
		err = sc.send(w, r)
	}
	s.spare.Put(sc)
	if err != nil {
		s.log.Debug("http: metrics", "error", err)
	}
}

// send writes the response, compressed if the client accepts gzip.
func (sc *scrape) send(w nethttp.ResponseWriter, r *nethttp.Request) error {
	w.Header().Set("Content-Type", metrics.ContentType)
	w.Header().Set("Vary", "Accept-Encoding")
	if !strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		_, err := w.Write(sc.out.Bytes())
		return err
	}
	w.Header().Set("Content-Encoding", "gzip")
	z, err := gzip.NewWriterLevel(w, gzip.BestSpeed)
	if err == nil {
		_, err = z.Write(sc.out.Bytes())
		err = cmp.Or(err, z.Close())
	}
	return err
}

// build collects the metrics that want asks for, and writes the response into sc.out. While the broker is starting or
// stopped, only the metrics of the process are available. The broker is released before anything is formatted.
func (sc *scrape) build(s *Server, want wanted) error {
	sc.server, sc.began = s, time.Now()
	clear(sc.stats)
	sc.detail.reset(want)
	sc.counts, sc.filesOutdated = group.Counts{}, false
	sc.process.Read()
	sc.attached = s.withBroker(func(b *broker.Broker, c Clients) {
		for _, it := range c.Stats() {
			sc.stats[it.Name] = it.Value
		}
		sc.counts = c.Groups().Counts()
		if m := c.Monitor(); m != nil {
			credentials := m.Credentials().Status()
			sc.certificates, sc.filesOutdated = credentials.Deadlines, len(credentials.Outdated) > 0
		}
		sc.collectDetail(b, c)
	})
	sc.out.Reset()
	return sc.write(&sc.out)
}

// write writes every metric family, in the order of the table. A family either exports a value of STATS or has a source
// function. Those that need the broker are left out while it is starting or stopped.
func (sc *scrape) write(to io.Writer) (err error) {
	sc.w = metrics.NewWriter(to, sc.buf)
	for _, f := range metrics.Families() {
		source := sources[f]
		switch {
		case f.Stat != "":
			if sc.attached {
				sc.number(f)
			}
		case source.always || sc.attached:
			sc.w.Begin(f)
			source.write(sc)
		}
	}
	sc.buf, err = sc.w.Close()
	return err
}

// number writes a metric that exports one value of STATS, converted to the metric's unit, such as ns to seconds. If
// STATS lacks the value, the metric is left out.
func (sc *scrape) number(f *metrics.Family) {
	v, ok := sc.stats[f.Stat]
	switch {
	case !ok: // not on this system
	case f.Per == 1:
		sc.w.Begin(f)
		sc.w.Uint(v)
	default:
		sc.w.Begin(f)
		sc.w.Float(float64(v) / f.Per)
	}
}

// source writes the series of one family, after its HELP and TYPE lines.
type source struct {
	always bool // it does not need the broker
	write  func(*scrape)
}

// histogram returns the source of a histogram in the meters. Without meters it is empty.
func histogram(of func(*metrics.Meters) *metrics.Histogram) source {
	return source{write: func(sc *scrape) {
		var h *metrics.Histogram
		if m := sc.server.options.Meters; m != nil {
			h = of(m)
		}
		h.Snapshot(&sc.snapshot)
		sc.w.Histogram(&sc.snapshot)
	}}
}

// observed returns a source that reads the meters, and writes nothing if there are none.
func observed(write func(*scrape, *metrics.Meters)) source {
	return source{write: func(sc *scrape) {
		if m := sc.server.options.Meters; m != nil {
			write(sc, m)
		}
	}}
}

func seconds(t time.Time) float64 { return float64(t.UnixNano()) / 1e9 }

// nanos converts ns to seconds.
func nanos(ns int64) float64 { return float64(ns) / 1e9 }

// copied returns the bytes that were sent without sendfile.
func (sc *scrape) copied() uint64 {
	all, file := sc.stats["bytes_out"], sc.stats["bytes_sendfile"]
	return all - min(all, file)
}
