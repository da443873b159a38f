package httpapi

import (
	"bytes"
	"context"
	"encoding/json"
	"io"
	"reflect"
	"slices"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client/jobtrack"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	waitHeartbeat = time.Second // of silence before an empty line, by which a client notices a frozen node
	waitLines     = 256         // of one write
	waitBacklog   = 20_000      // unwritten lines at which changes of progress are left out
	waitOverhead  = 1024        // about the bytes of memory that a wait takes
)

type waitInput struct {
	Jobs     objects[awaitedJob] `json:"jobs" required:"yes" range:"1-10000" long:"yes"`
	Wait     duration            `json:"wait" required:"yes" doc:"End the response after this long, at most 5m."`
	Progress bool                `json:"progress" doc:"Also send a status when the state, position or progress of a job has changed. That is checked twice a second."`
}

// awaitedJob has the parameters of jobInput that name a job.
type awaitedJob struct {
	Topic     string  `json:"topic"`
	Queue     string  `json:"queue"`
	Partition *uint32 `json:"partition,omitzero"`
	Offset    *uint64 `json:"offset,omitzero"`
	Ticket    *uint64 `json:"ticket,omitzero"`
	ID        *string `json:"id,omitzero"`
	TopicID   string  `json:"topic_id,omitzero"`
}

var awaitedJobDecoder = newObjectDecoder[awaitedJob]()

type waitLine struct {
	Index  int        `json:"index" doc:"Of the job in the request, from 0."`
	Status *jobStatus `json:"status,omitzero" doc:"When the job has ended. A job that is named without topic_id, or by id alone, also gets its first status."`
	Error  *problem   `json:"error,omitzero"`

	large *jobtrack.Status // has a large result, which is read when the line is written
}

// waitStream passes the lines of a response to /v1/jobs/wait from the tracker's callbacks, which must not block, to the
// request's goroutine. It holds at most two lines for each job, and waitBacklog changes of progress.
type waitStream struct {
	arrived  chan struct{} // capacity 1
	tracker  *jobtrack.Tracker
	progress bool

	mu    sync.Mutex
	lines []waitLine
	left  int // jobs without a final line
}

// add queues a line. final means that it is the job's last. Other lines are dropped while the client is far behind.
func (w *waitStream) add(line waitLine, final bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if !final && len(w.lines) >= waitBacklog {
		return
	}
	w.lines = append(w.lines, line)
	if final {
		w.left--
	}
	concurrent.Wake(w.arrived)
}

// take returns the lines of the next write, with at most one large result among them. done means that no more will
// follow.
func (w *waitStream) take() (lines []waitLine, done bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	n := min(len(w.lines), waitLines)
	if i := slices.IndexFunc(w.lines[:n], func(l waitLine) bool { return l.large != nil }); i >= 0 {
		n = i + 1
	}
	lines = slices.Clone(w.lines[:n])
	clear(w.lines[:n]) // the array would keep their results alive until the request ends
	w.lines = w.lines[n:]
	if len(w.lines) > 0 {
		concurrent.Wake(w.arrived)
	}
	return lines, w.left == 0 && len(w.lines) == 0
}

// follow starts to track the job that text names, which has this index in the request. An invalid job gets a final
// error line. Besides its final status, a job gets earlier ones if the client wants progress, or has yet to learn the
// job's topic ID or position.
func (w *waitStream) follow(x *exchange, index int, text []byte) (stop func()) {
	var named awaitedJob
	var job jobtrack.Job
	_, err := awaitedJobDecoder.decode(text, &named)
	if err == nil {
		job, err = named.job(x)
	}
	if err != nil {
		w.add(waitLine{Index: index, Error: problemOf(err)}, true)
		return func() {}
	}
	job.Changes = w.progress
	return w.tracker.Follow(job, func(a jobtrack.Answer) {
		switch {
		case a.Err != nil:
			w.add(waitLine{Index: index, Error: problemOf(a.Err)}, true)
		case a.Status.ResultIndex != 0:
			// A large result is stored apart from the status, and is read only when the line is written.
			w.add(waitLine{Index: index, large: &a.Status}, true)
		case a.Final() || w.progress || job.TopicID == 0 || job.ByID():
			w.add(waitLine{Index: index, Status: new(trackedStatus(a.Status))}, a.Final())
		}
	})
}

// waitForJobs streams a line for each job of the request as that job ends.
func waitForJobs(x *exchange, s *session, in *waitInput) (sent, error) {
	if err := in.Wait.atMost("wait", maxWait); err != nil {
		return sent{}, err
	}
	release, err := x.admitWaits(len(in.Jobs))
	if err != nil {
		return sent{}, err
	}
	defer release()
	w := &waitStream{arrived: make(chan struct{}, 1), tracker: s.Jobs(), progress: in.Progress, left: len(in.Jobs)}
	for i, text := range in.Jobs {
		defer w.follow(x, i, text)()
	}
	in.Jobs = nil
	x.quota.ReleaseBody() // or long waits would take the memory that publishes and settles need
	x.setLineHeaders()
	x.quota.CountLargeStack()
	if err := w.writeTo(x, x.waitTime(in.Wait)); err != nil {
		x.options.Log.Debug("waits for jobs ended", "error", err)
	}
	return sent{}, nil
}

// maxUnflushedLines is the size beyond which even the last lines need Transmit, which gives a slow client more time.
const maxUnflushedLines = 256 << 10

// writeTo writes lines until every job has its final one, the time is over, or the API stops.
func (w *waitStream) writeTo(x *exchange, wait time.Duration) error {
	over, beat := time.NewTimer(wait), time.NewTimer(waitHeartbeat)
	defer over.Stop()
	defer beat.Stop()
	defer context.AfterFunc(x.stopping, x.limitLastWrite)()
	for {
		var text bytes.Buffer
		// last says that this is the final write, because the time is over or the API stops.
		last := false
		select {
		case <-w.arrived:
		case <-beat.C:
			// An empty line shows the client that the node is alive.
			text.WriteByte('\n')
		case <-over.C:
			last = true
		case <-x.stopping.Done():
			last = true
		case <-x.r.Context().Done():
			return x.r.Context().Err()
		}
		lines, done := w.take()
		if err := x.checkLogin(); err != nil {
			return err
		}
		for _, line := range lines {
			// A large result is not in the line yet, and must be waited for.
			if line.large != nil {
				var err error
				if line, err = w.awaitResult(x, line); err != nil {
					return err
				}
			}
			if err := json.NewEncoder(&text).Encode(&line); err != nil {
				return err
			}
		}
		write := func(to io.Writer) error {
			_, err := text.WriteTo(to)
			return err
		}
		x.quota.AllowWrite(text.Len())
		// AllowWrite has just extended the deadline, which must stay short during a shutdown.
		if x.stopping.Err() != nil {
			x.limitLastWrite()
		}
		// The last lines are written without a flush, so that the end of the response is in the same write.
		ends := done || last
		if ends && text.Len() <= maxUnflushedLines {
			return write(x.w)
		}
		if err := x.quota.Transmit(write); err != nil || ends {
			return err
		}
		beat.Reset(waitHeartbeat)
	}
}

// awaitResult returns the line with its large result. Heartbeats continue meanwhile, because the read can last through
// a failover, and a client would take the silence for a frozen node. The error is that of writing them.
func (w *waitStream) awaitResult(x *exchange, line waitLine) (waitLine, error) {
	ctx, cancel := context.WithTimeout(x.r.Context(), requestTimeout)
	defer cancel()
	read := make(chan waitLine, 1)
	go func() { read <- w.withResult(ctx, line) }()

	beat := time.NewTicker(waitHeartbeat)
	defer beat.Stop()
	for {
		select {
		case line := <-read:
			return line, nil
		case <-beat.C:
		}
		x.quota.AllowWrite(1)
		err := x.quota.Transmit(func(to io.Writer) error {
			_, err := io.WriteString(to, "\n")
			return err
		})
		if err != nil {
			return waitLine{}, err
		}
	}
}

// withResult reads the large result of a line. A failure to read it is reported in its place.
func (w *waitStream) withResult(ctx context.Context, line waitLine) waitLine {
	status := *line.large
	if err := w.tracker.AwaitResult(ctx, &status); err != nil {
		return waitLine{Index: line.Index, Error: problemOf(err)}
	}
	return waitLine{Index: line.Index, Status: new(trackedStatus(status))}
}

// admitWaits admits a request that waits for n jobs, or refuses it with THROTTLED. Each wait takes memory for as long
// as it lasts, so their total is limited in proportion to the memory for request bodies. A request is always admitted
// if no other is waiting. The caller calls release at the end.
func (s *Server) admitWaits(n int) (release func(), err error) {
	release = func() { s.waits.Add(-int64(n)) }
	limit := s.options.InflightBytes / waitOverhead
	if total := s.waits.Add(int64(n)); total > max(limit, int64(n)) {
		release()
		return nil, &protocol.Error{Code: protocol.Throttled, Detail: "waits for jobs", Actual: uint64(total), Limit: uint64(limit), Setting: s.budget.Setting}
	}
	return release, nil
}

func describeWaits(g *generator, op *operation) {
	op.Responses["200"] = &response{Description: "A line for each job when it ends, and an empty line after each second of silence.",
		Content: map[string]media{mediaLines: {Schema: &schema{Type: "string"}, ItemSchema: g.schemaOf(reflect.TypeFor[waitLine]())}}}
}
