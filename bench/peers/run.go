package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// patience bounds one measurement.
const patience = 60 * time.Second

// Result is one measurement, a line of a receipt. The names are stable.
type Result struct {
	Row        string         `json:"row,omitempty"` // set if it was measured in turns; Repeat is then the turn
	Item       Item           `json:"item"`
	Peer       string         `json:"peer"`
	Level      peer.Level     `json:"level"`
	Size       int            `json:"size"`
	Repeat     int            `json:"repeat"`
	Of         string         `json:"of,omitempty"`            // growth: the quantity that was increased
	Consumers  int            `json:"consumers,omitempty"`     // fan-out
	Partitions int            `json:"partitions,omitempty"`    // async
	Cluster    bool           `json:"cluster,omitempty"`       // three nodes
	RoundTrip  time.Duration  `json:"round_trip_ns,omitempty"` // of the item's own link
	Figure     float64        `json:"figure,omitempty"`        // busy and idle: percent; connect: round trips
	Amount     int            `json:"amount,omitempty"`        // growth: how much of it
	Messages   int            `json:"messages"`                // answered or received
	Seconds    float64        `json:"seconds,omitempty"`       // of publishing or reading
	Rate       float64        `json:"rate,omitempty"`          // messages per second
	Early      int            `json:"early,omitempty"`         // delivered before they were due
	Lost       int            `json:"lost,omitempty"`          // not seen in the end
	BrokerCPU  float64        `json:"broker_cpu_seconds"`      // of all of its processes
	ClientCPU  float64        `json:"client_cpu_seconds"`      // of this program
	OtherCPU   float64        `json:"other_cpu_seconds"`       // of everything else on the machine, the kernel's threads included
	Peak       int64          `json:"broker_rss_peak_bytes"`   // sum of the highest resident memory
	Error      string         `json:"error,omitempty"`
	LatencyUS  *gauge.Latency `json:"latency_us,omitempty"`
}

// Sitting is the first line of a receipt, which describes the machine and the versions.
type Sitting struct {
	Schema  int           `json:"schema"`
	Began   time.Time     `json:"began"`
	Build   gauge.Build   `json:"build"`
	Machine gauge.Machine `json:"machine"`
	Disk    gauge.Disk    `json:"disk"`
	Scale   float64       `json:"scale"` // factor of the numbers of messages; 0 = not noted
	Args    []string      `json:"args"`

	FsyncDelay time.Duration `json:"fsync_delay_ns,omitempty"` // added to every fsync and fdatasync

	Link     time.Duration `json:"link_ns,omitempty"`  // round trip added to every client's connection
	Beside   string        `json:"beside,omitempty"`   // command that ran during each measurement
	Versions []string      `json:"versions,omitempty"` // as the brokers report them
}

// admits returns an error if the results of another run cannot be reported together with those of s.
func (s *Sitting) admits(o *Sitting) error {
	switch {
	case s.Schema == 0:
	case s.Scale != o.Scale:
		return fmt.Errorf("runs of scale %g and %g are not comparable: give each its own -out", s.Scale, o.Scale)
	case s.Link != o.Link:
		return fmt.Errorf("runs with -link %v and %v are not comparable: give each its own -out", s.Link, o.Link)
	case s.FsyncDelay != o.FsyncDelay:
		return fmt.Errorf("runs with -fsync-delay %v and %v are not comparable: give each its own -out", s.FsyncDelay, o.FsyncDelay)
	case s.Beside != o.Beside:
		return fmt.Errorf("runs with -beside %q and %q are not comparable: give each its own -out", s.Beside, o.Beside)
	}
	return nil
}

// session is one call of run.
type session struct {
	dir      string
	scale    float64
	turns    int
	against  string          // the program that replaces the baselines; empty = none
	link     time.Duration   // as the flag says
	nodeLink time.Duration   // as the flag says
	fsync    time.Duration   // -fsync-delay
	beside   string          // a command of the shell; empty = none
	growths  string          // as the flag says
	out      io.Writer       // people
	lines    *json.Encoder   // receipt
	ctx      context.Context // ends with a signal
}

const linkUsage = "delay the connections of all clients by a round trip of `DURATION`, with a proxy in this program"

func runAll(args []string, out io.Writer) (err error) {
	fs := flags("run")
	file := fs.String("out", "peers.jsonl", "append the results to `FILE`, one JSON object per line")
	items := fs.String("items", "", "`LIST` of items, separated by commas: "+strings.Join(itemNames(), ",")+"; publish includes reading; default all")
	names := fs.String("peers", "", "`LIST` of peers, separated by commas: "+strings.Join(peerNames(), ",")+"; default all whose program is in PEERS_BIN, this program's directory or PATH")
	rows := fs.String("rows", "", "measure only what the rows in `LIST` need, separated by commas: "+strings.Join(rowNames(), ",")+"; then print those tables for the whole receipt")
	repeat := fs.Int("repeat", 3, "measure `N` times what is not measured in turns; idle clients once")
	scale := fs.Float64("scale", 1, "scale the message counts by `FACTOR`")
	parent := fs.String("dir", "", "`DIR` for the data, removed after each run; the disk affects the results (default: the temporary directory)")
	s := &session{out: out}
	fs.StringVar(&s.growths, "growths", "", "`LIST` of what the growth item increases, separated by commas: "+strings.Join(growthNames(), ",")+"; default all; GiB writes 100 GiB")
	fs.StringVar(&s.beside, "beside", "", "run the shell `COMMAND`, such as a profiler, during each measurement and interrupt it afterwards; it gets PID (the broker), HTTP (host:port of millrace's profiles) and NAME (the measurement, with spaces). Example: 'exec bench/peers/profile.sh pprof profiles.txt'")
	fs.IntVar(&s.turns, "turns", 9, "load each side of a row `N` times for half a second, in alternation")
	fs.StringVar(&s.against, "against", "", "compare the rows with the millrace broker at the absolute `PATH`, instead of their baselines")
	fs.DurationVar(&s.link, "link", 0, linkUsage)
	fs.DurationVar(&s.nodeLink, "node-link", 0, "with -against, delay the connections between nodes by a round trip of `DURATION`")
	fs.DurationVar(&s.fsync, "fsync-delay", 0, "delay every fsync and fdatasync of every broker by `DURATION`, as on a slower disk; needs Linux 5.19")
	if err := fs.Parse(args); err != nil {
		return err
	}
	if s.turns < 1 {
		return errors.New("-turns must be at least 1")
	}
	if s.link < 0 || s.nodeLink < 0 || s.fsync < 0 {
		return errors.New("-fsync-delay, -link and -node-link must not be negative")
	}
	if s.nodeLink > 0 && s.against == "" {
		return errors.New("-node-link needs -against, because only the nodes of millrace can be delayed")
	}
	if err := errors.Join(among(*rows, rowNames()), among(*items, itemNames()), among(*names, peerNames()), among(s.growths, growthNames())); err != nil {
		return err
	}
	if s.fsync > 0 && os.Getenv(delayedEnv) == "" {
		return rerunDelayed(args, s.fsync, out)
	}
	makers, err := choose(*names, out)
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	context.AfterFunc(ctx, stop) // a second signal skips the cleanup
	s.scale, s.ctx = *scale, ctx
	below, err := filepath.Abs(cmp.Or(*parent, os.TempDir())) // brokers have another working directory
	if err != nil {
		return err
	}
	if s.dir, err = os.MkdirTemp(below, "millrace-peers-"); err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(s.dir)) }()
	receipt, err := s.openReceipt(*file)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, receipt.Close()) }()
	s.lines = json.NewEncoder(receipt)
	if err := s.begin(args, makers); err != nil {
		return err
	}
	if err := s.compareRows(*rows, *items, makers); err != nil {
		return err
	}
	for r := 1; r <= *repeat; r++ {
		for _, t := range plan {
			if !chosen(*items, string(t.item)) || t.once && r > 1 {
				continue
			}
			for i := range makers {
				m := &makers[(i+r-1)%len(makers)] // rotate the order
				if t.takes(m) && needed(*rows, &t, m.Name) {
					if err := s.run(&t, m, r); err != nil {
						return err
					}
				}
			}
		}
	}
	if *rows == "" {
		return nil
	}
	var all report
	if err := all.read(*file); err != nil {
		return fmt.Errorf("%s: %w", *file, err)
	}
	fmt.Fprintln(out)
	all.print(out)
	return nil
}

// openReceipt opens a file to append to, unless a report of it would be refused then.
func (s *session) openReceipt(name string) (*os.File, error) {
	var before report
	var err error
	if info, missing := os.Stat(name); missing == nil && info.Mode().IsRegular() {
		err = before.read(name)
	}
	if err == nil {
		err = before.sitting.admits(&Sitting{Scale: s.scale, Link: s.link, FsyncDelay: s.fsync, Beside: s.beside})
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", name, err)
	}
	return os.OpenFile(name, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
}

// choose picks the peers by name, and leaves out those that are not installed.
func choose(names string, out io.Writer) (list []peer.Maker, err error) {
	for _, m := range peer.All {
		if !chosen(names, m.Name) {
			continue
		}
		if m.Missing() {
			fmt.Fprintf(out, "skipping %s: no program %s in PEERS_BIN, this program's directory or PATH\n", m.Name, m.Binary)
			continue
		}
		list = append(list, m)
	}
	if len(list) == 0 {
		return nil, fmt.Errorf("none of the peers %q was found", names)
	}
	return list, nil
}

func (s *session) begin(args []string, makers []peer.Maker) error {
	head := Sitting{Schema: 1, Began: time.Now().UTC().Truncate(time.Second), Scale: s.scale, Args: args, Link: s.link, FsyncDelay: s.fsync, Beside: s.beside}
	for _, m := range makers {
		if v := m.Version(); v != "" && !slices.Contains(head.Versions, v) {
			head.Versions = append(head.Versions, v)
		}
	}
	var errs [3]error
	head.Build, errs[0] = gauge.ReadBuild()
	head.Machine, errs[1] = gauge.ReadMachine()
	head.Disk, errs[2] = gauge.ReadDisk(s.dir)
	return errors.Join(errors.Join(errs[:]...), s.lines.Encode(head))
}

// run runs a task on a fresh broker. A failure of the broker is recorded as a result; only failures of the harness are
// returned.
func (s *session) run(t *task, m *peer.Maker, repeat int) (err error) {
	if t.item == Growth {
		return s.grow(t, repeat)
	}
	return s.withBroker(t, m, func(b *broker, p driver) error { return b.do(p, m, repeat) })
}

// withBroker runs f while the one or three nodes of a task run.
func (s *session) withBroker(t *task, m *peer.Maker, f func(*broker, driver) error) error {
	if t.cluster {
		c := m.NewCluster()
		return s.withCluster(c, t, func(b *broker) error { return f(b, c) })
	}
	p := m.New()
	return s.with(p, t, func(b *broker) error { return f(b, p) })
}

// driver is a peer.Peer or a peer.Cluster. An item asserts the capabilities that it needs.
type driver any

// configure applies the settings that precede a broker's start.
func (s *session) configure(p driver, t *task) {
	if f, ok := p.(peer.Partitioned); ok && t.partitions > 0 {
		f.SetPartitions(t.partitions)
	}
	if l, ok := p.(peer.Linked); ok {
		l.SetRoundTrip(t.roundTrip + s.link)
	}
	if l, ok := p.(peer.NodeLinked); ok {
		l.SetNodeRoundTrip(s.nodeLink)
	}
}

// withCluster runs f while three nodes run over fresh data.
func (s *session) withCluster(c peer.Cluster, t *task, f func(*broker) error) (err error) {
	dir, err := os.MkdirTemp(s.dir, "run-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	runtime.LockOSThread() // the nodes die with the thread that started them
	defer runtime.UnlockOSThread()
	defer c.Stop()
	s.configure(c, t)
	if err := startCluster(c, t.level, dir); err != nil {
		return err
	}
	if err := s.warm(int64(float64(t.n*t.size) * s.scale)); err != nil {
		return err
	}
	return f(&broker{s, t, c.Nodes().Together()})
}

// broker is a peer that runs, and what is measured on it.
type broker struct {
	*session
	*task
	process *peer.Process
}

// with runs f while the broker of p runs over fresh data.
func (s *session) with(p peer.Peer, t *task, f func(*broker) error) (err error) {
	dir, err := os.MkdirTemp(s.dir, "run-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()
	runtime.LockOSThread() // the broker dies with the thread that started it
	defer runtime.UnlockOSThread()
	s.configure(p, t)
	process, err := p.Start(t.level, dir)
	if process != nil {
		defer process.Stop()
	}
	if err != nil {
		return err
	}
	defer p.Close()
	use := map[Item]peer.Use{Latency: peer.ForLive, Work: peer.ForWork, Handle: peer.ForWork, Delay: peer.ForDelay}[t.item]
	if use == "" {
		use = peer.ForLog
	}
	prepared := make(chan error, 1)
	go func() { prepared <- p.Prepare(use) }()
	select {
	case err = <-prepared:
	case <-s.ctx.Done():
		err = context.Cause(s.ctx)
	}
	if err != nil {
		return err
	}
	if err := s.warm(int64(float64(t.n*t.size) * s.scale)); err != nil {
		return err
	}
	return f(&broker{s, t, process})
}

// warm touches the memory that the run's files will use. A virtual machine returns free memory to its host, and the
// next writer faults on each page: publishing 1 KiB messages took twice as long after a 12 s pause. The effect lasts at
// most two seconds, so this is the last step before a measurement.
func (s *session) warm(size int64) (err error) {
	if err := settle(s.dir); err != nil { // so that the measurement's own sync has nothing to wait for
		return err
	}
	name := filepath.Join(s.dir, "warm")
	f, err := os.Create(name)
	if err != nil {
		return err
	}
	chunk := make([]byte, 1<<20)
	for left := size + size/4; left > 0 && err == nil; left -= int64(len(chunk)) {
		_, err = f.Write(chunk)
	}
	return errors.Join(err, f.Close(), os.Remove(name))
}

// settle flushes the file system of dir. Otherwise readers would compete with write-back, which penalizes the faster
// publishers. The data stays in the page cache.
func settle(dir string) error {
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(unix.Syncfs(int(f.Fd())), f.Close())
}

// do runs the task, and then the items that use its data.
func (b *broker) do(p driver, m *peer.Maker, repeat int) error {
	n := int(float64(b.n) * b.scale)
	base := b.result(m.Name)
	base.Repeat = repeat
	switch b.item {
	case Busy: // the backlog is not scaled, because it must outlast the shortest window
		if err := publish(p.(peer.Batcher), &Result{Size: b.size}, load{producers: 4, batch: 1000, n: b.n}); err != nil {
			return err
		}
		_, err := b.measure(base, func(r *Result) error { return busy(p.(peer.Pool), r, b.scaled(busyWindow)) })
		return err
	case Connect:
		_, err := b.measure(base, func(r *Result) error { return connect(p.(peer.Pool), r, b.roundTrip+b.link) })
		return err
	case Idle:
		return b.idle(p.(peer.Pool), base, max(n, 1))
	case Publish:
		done, err := b.measure(base, func(r *Result) error { return publish(p.(peer.Batcher), r, load{producers: 10, batch: 100, n: n}) })
		if err != nil || done.Error != "" || b.level == peer.Strongest {
			return err
		}
		return b.read(p, base, done.Messages)
	case Stream:
		_, err := b.measure(base, func(r *Result) error { return stream(p.(peer.Streamer), r, load{producers: 10, batch: 100, n: n}) })
		return err
	case Connections:
		_, err := b.measure(base, func(r *Result) error { return publish(p.(peer.Batcher), r, load{producers: 1000, batch: 1, n: n}) })
		return err
	case Latency:
		run, err := follow(p.(peer.Follower), n, min(latencyRate/2, n/2))
		if err != nil {
			return err
		}
		_, err = b.measure(base, run)
		return err
	case Work:
		if err := publish(p.(peer.Batcher), &Result{Size: b.size}, load{producers: 4, batch: 100, n: n}); err != nil {
			return err
		}
		_, err := b.measure(base, func(r *Result) error { return work(p.(peer.Worker), r, n) })
		return err
	case Delay:
		_, err := b.measure(base, func(r *Result) error { return delay(p.(peer.Scheduler), r, n) })
		return err
	}
	return fmt.Errorf("no item %s", b.item)
}

// read reads what was published: one consumer, then more of them where the peer keeps a log.
func (b *broker) read(p driver, base Result, n int) error {
	reader, ok := p.(peer.Reader)
	if !ok {
		return nil
	}
	base.Item = Read
	done, err := b.measure(base, func(r *Result) error { return read(reader, r, 1, n) })
	if err != nil || done.Error != "" || !slices.Contains(logs, base.Peer) || b.size != 100 {
		return err
	}
	base.Item = FanOut
	if base.Peer == "nats" || base.Peer == "redis" {
		n /= 10 // these peers are too slow to read everything
	}
	for _, consumers := range fanOut {
		base.Consumers = consumers
		if _, err := b.measure(base, func(r *Result) error { return read(reader, r, consumers, n) }); err != nil {
			return err
		}
	}
	return nil
}

// measure runs f, which fills in the result, adds the usage of the broker, the client and other processes, and records
// the result.
func (b *broker) measure(base Result, f func(*Result) error) (_ Result, err error) {
	if err := settle(b.dir); err != nil {
		return base, err
	}
	runtime.GC()
	stop, err := b.startBeside(&base)
	if err != nil {
		return base, err
	}
	defer func() { err = errors.Join(err, stop()) }()
	before, err := b.usage()
	if err != nil {
		return base, err
	}
	type outcome struct {
		result Result
		err    error
	}
	ended := make(chan outcome, 1)
	go func() {
		r := base
		err := f(&r)
		ended <- outcome{r, err}
	}()
	r, limit := base, patience
	if r.Item == Idle {
		limit += idleWindow
	}
	select {
	case o := <-ended:
		r = o.result
		if o.err != nil {
			r.Error = o.err.Error()
		}
	case <-b.ctx.Done():
		return r, context.Cause(b.ctx)
	case <-time.After(limit):
		r.Error = fmt.Sprintf("not done after %v", limit)
	}
	after, err := b.usage()
	if err != nil {
		return r, err
	}
	r.BrokerCPU = (after.broker.CPU - before.broker.CPU).Seconds()
	r.ClientCPU = (after.client - before.client).Seconds()
	r.OtherCPU = max(0, (after.all-before.all).Seconds()-r.BrokerCPU-r.ClientCPU)
	r.Peak = after.broker.RSSPeak
	fmt.Fprintln(b.out, r.line())
	return r, b.lines.Encode(&r)
}

// usage is CPU time so far.
type usage struct {
	broker      gauge.Usage
	client, all time.Duration
}

func (b *broker) usage() (u usage, err error) {
	if u.broker, err = b.process.Usage(); err != nil {
		return u, err
	}
	self, err := gauge.SelfUsage()
	if err != nil {
		return u, err
	}
	u.client = self.CPU
	u.all, err = peer.Busy()
	return u, err
}

// grow measures publishing and reading as a quantity increases.
func (s *session) grow(t *task, repeat int) error {
	n := int(float64(t.n) * s.scale)
	for _, g := range peer.Growths {
		if !chosen(s.growths, growthName(g.Of)) {
			continue
		}
		for _, amount := range g.Amounts {
			if g.Of == peer.Large && repeat == 1 { // later repeats reuse the data
				fmt.Fprintf(s.out, "publishing a topic of %g GiB\n", float64(amount)*min(s.scale, 1))
				if err := s.with(peer.Grown(g.Of, amount, s.dir, s.scale), t, func(*broker) error { return nil }); err != nil {
					return err
				}
			}
			p := peer.Grown(g.Of, amount, s.dir, s.scale)
			base := Result{Item: Growth, Peer: "millrace", Level: t.level, Size: t.size, Repeat: repeat, Of: g.Of, Amount: amount}
			err := s.with(p, t, func(b *broker) error {
				done, err := b.measure(base, func(r *Result) error { return publish(p.(peer.Batcher), r, load{producers: 10, batch: 100, n: n}) })
				if err != nil || done.Error != "" {
					return err
				}
				base.Item = GrowthRead
				_, err = b.measure(base, func(r *Result) error { return read(p.(peer.Reader), r, 1, done.Messages) })
				return err
			})
			if err != nil {
				return err
			}
		}
	}
	return nil
}

// columns says what was measured.
func (r *Result) columns() string {
	text := fmt.Sprintf("%-11s %-18s %-9s %5d B", r.Item, r.Peer, r.Level, r.Size)
	if r.Consumers > 0 {
		text += fmt.Sprintf("  %2d consumers", r.Consumers)
	}
	if r.Partitions > 0 {
		text += fmt.Sprintf("  %3d partitions", r.Partitions)
	}
	if r.Cluster {
		text += "  three nodes"
	}
	if r.RoundTrip > 0 {
		text += fmt.Sprintf("  round trip %v", r.RoundTrip)
	}
	if r.Of != "" {
		text += fmt.Sprintf("  %5d %s", r.Amount, r.Of)
	}
	return text
}

// name is columns without the padding.
func (r *Result) name() string { return strings.Join(strings.Fields(r.columns()), " ") }

// line formats a result for the progress output.
func (r *Result) line() string {
	text := fmt.Sprintf("%d  %s", r.Repeat, r.columns())
	if r.Rate > 0 {
		text += fmt.Sprintf("  %10.0f/s", r.Rate)
	}
	if kind, ok := figures[r.Item]; ok {
		text += fmt.Sprintf("  %.3g %s", r.Figure, kind.unit)
	}
	if r.LatencyUS != nil {
		text += "  " + r.LatencyUS.Text()
	}
	text += fmt.Sprintf("  broker %.2f s, client %.2f s, rest of the machine %.2f s", r.BrokerCPU, r.ClientCPU, r.OtherCPU)
	if r.Lost+r.Early > 0 {
		text += fmt.Sprintf("  LOST %d, EARLY %d", r.Lost, r.Early)
	}
	if r.Error != "" {
		text += "  " + r.Error
	}
	return text
}
