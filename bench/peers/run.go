package main

import (
	"cmp"
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// patience limits one step, such as a start or a turn, so that a row that hangs does not hold up the others.
const patience = time.Minute

// run is the state of `peers run`.
type run struct {
	options
	log        io.Writer
	machine    gauge.Machine
	version    string // of this build of millrace
	cert       *certificate
	password   string                  // of the servers that require a login
	prepare    func(bytes int64) error // readies the machine for a turn that writes about so much
	startKafka func(ctx context.Context, w workload) (*server, error)
	kafka      *server       // nil if none is running
	kafkaIsNew bool          // no row has warmed it up yet
	spare      time.Duration // left for repeating turns of the current row
}

// measureTables measures tables and prints them. It saves each row at once. A row that fails keeps its earlier result,
// and the run continues.
func measureTables(ctx context.Context, o options, tables []table, out io.Writer) (err error) {
	if o.against != "" {
		for _, name := range []string{"millrace", "millrace-gateway"} {
			if _, err := os.Stat(filepath.Join(o.against, name)); err != nil {
				return fmt.Errorf("-against: %w", err)
			}
		}
	}
	r, err := newRun(o, out)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(r.dir)) }()
	return r.measureAll(ctx, tables)
}

// newRun creates the directory r.dir, which the caller must delete.
func newRun(o options, log io.Writer) (r *run, err error) {
	r = &run{options: o, log: log, password: rand.Text(), version: peer.Millrace.Version()}
	r.startKafka, r.prepare = r.startApacheKafka, r.touchMemory
	if r.version == "" {
		return nil, errors.New("millrace is not beside this program: run make peers-build")
	}
	if r.machine, err = gauge.ReadMachine(); err != nil {
		return nil, err
	}
	if r.dir, err = os.MkdirTemp(o.dir, "peers"); err != nil {
		return nil, err
	}
	if r.cert, err = newCertificate(r.dir); err != nil {
		return nil, errors.Join(err, os.RemoveAll(r.dir))
	}
	return r, nil
}

func (r *run) measureAll(ctx context.Context, tables []table) error {
	runtime.LockOSThread() // the servers die with the thread that started them
	defer runtime.UnlockOSThread()
	var failures []error
	for _, t := range tables {
		if ctx.Err() != nil {
			break
		}
		began := time.Now()
		if err := r.measureTable(ctx, t); err != nil {
			failures = append(failures, fmt.Errorf("table %s: %w", t.name, err))
		}
		fmt.Fprintf(r.log, "table %s took %.0f s\n", t.name, time.Since(began).Seconds())
	}
	return errors.Join(append(failures, context.Cause(ctx), r.stopKafka())...)
}

func (r *run) measureTable(ctx context.Context, t table) error {
	if len(t.rows) == 0 || !t.rows[0].sides[0].jvm {
		if err := r.stopKafka(); err != nil { // an idle JVM still uses the CPU
			return err
		}
	}
	if t.fsyncDelay > 0 && os.Getenv(delayedEnv) == "" {
		o := r.options
		o.rows = strings.Join(t.rowNames(), ",")
		return rerunDelayed(ctx, o.args(), t.fsyncDelay, r.log)
	}
	if r.against != "" {
		t = t.against(r.against)
	}
	if t.print != nil {
		return r.measurePrinted(ctx, t)
	}
	var failures []error
	var measured report
	for _, row := range t.rows {
		if ctx.Err() != nil {
			break
		}
		began := time.Now()
		result, err := r.measure(ctx, t, row)
		if err == nil && r.against == "" {
			err = saveResult(t.file(r.results), result)
		}
		if result.Turns != nil { // also if they are unfit to publish
			measured = append(measured, measuredRow{row, result})
		}
		if err != nil {
			fmt.Fprintf(r.log, "%s FAILED: %v\n", row.name, err)
			failures = append(failures, fmt.Errorf("%s: %w", row.name, err))
			continue
		}
		fmt.Fprintf(r.log, "%s took %.0f s\n", row.name, time.Since(began).Seconds())
	}
	if len(measured) > 0 {
		fmt.Fprintf(r.log, "\n%s\n%s\n", measured.table(), measured.targets())
	}
	return errors.Join(failures...)
}

func (r *run) scaled(d time.Duration) time.Duration { return time.Duration(float64(d) * r.scale) }

// ensureKafka starts Kafka unless it is running as the workload needs it.
func (r *run) ensureKafka(ctx context.Context, w workload) (err error) {
	suits := r.kafka.nodes() == w.nodes && r.kafka.secure() == w.secure
	if suits && r.kafka.checkRunning() == nil {
		return nil
	}
	if err := r.stopKafka(); err != nil {
		return err
	}
	r.kafkaIsNew = true
	r.kafka, err = r.startKafka(ctx, w)
	return err
}

func (r *run) stopKafka() error {
	running := r.kafka
	r.kafka = nil
	return running.stop()
}

func (r *run) newResult(row string) Result {
	result := Result{Row: row, Began: time.Now().UTC().Truncate(time.Second), Machine: r.machine, Versions: []string{r.version}}
	if !r.trial() {
		result.StealLimit = stealLimit
	}
	return result
}

// trial reports whether the run is shortened, and so is unfit to publish anyway.
func (r *run) trial() bool { return r.scale < 1 }

// measure starts the sides of a row, warms them up and alternates between them.
func (r *run) measure(ctx context.Context, t table, row row) (result Result, err error) {
	result = r.newResult(row.name)
	result.TurnTime = r.scaled(cmp.Or(row.turnTime, t.turnTime))
	var all []*contender
	defer func() { err = errors.Join(err, r.release(ctx, all)) }()
	values := events(row.size)
	var external *externalClients
	if row.load.clients != nil {
		if external, err = r.startClients(ctx, row.load.clients, values); err != nil {
			return result, err
		}
		defer external.stop()
		result.addVersions([]string{external.version})
	}
	for _, s := range row.sides {
		// Each side other than Kafka gets new processes, so that their peak memory is that of the row.
		c := &contender{workload: row.workload, side: s, values: values, window: result.TurnTime, readBack: row.readText != "", prepare: r.prepare, external: external}
		if s.adjust != nil {
			s.adjust(&c.workload)
		}
		if c.roundTrip > 0 {
			c.link = &delayedLink{roundTrip: c.roundTrip}
		}
		if err := s.open(r, ctx, c); err != nil {
			return result, fmt.Errorf("%s: %w", s.name, err)
		}
		all = append(all, c)
		result.addVersions(c.server.versions)
	}

	if all[0].side.jvm { // first, so that the other sides are not idle for long before their turns
		result.WarmUp = &WarmUp{}
		if err := r.warmUpKafka(ctx, all, result.WarmUp); err != nil {
			return result, fmt.Errorf("warm-up: %w", err)
		}
	}
	if row.load.fault == nil {
		if err := r.warmUpOthers(ctx, all); err != nil {
			return result, fmt.Errorf("warm-up: %w", err)
		}
	}
	if row.memory > 0 { // only now, so that the servers have their own memory already
		unlock, lockErr := lockMemoryExcept(row.memory, min(r.scale, 1))
		if lockErr != nil {
			return result, lockErr
		}
		defer func() { err = errors.Join(err, unlock()) }()
	}
	r.spare = r.scaled(repeatTime * time.Duration(row.nodes))
	result.Turns, err = r.alternate(ctx, row.name, all, cmp.Or(r.turns, t.turns))
	if err == nil && t.published && !r.trial() {
		err = result.flaw()
	}
	return result, err
}

// steadyTurn repeats a turn in which Kafka was cold, while the row has time for that.
func (r *run) steadyTurn(ctx context.Context, take turnFunc) (Turn, error) {
	for {
		began := time.Now()
		turn, err := take(ctx)
		took := time.Since(began)
		if err != nil || !turn.cold() || r.spare < took {
			return turn, err
		}
		r.spare -= took
		fmt.Fprintf(r.log, "repeating a turn in which Kafka's compiler had %.2f of its CPU\n", turn.Compiling)
	}
}

// warmUpOthers gives each side other than Kafka one turn that is not measured.
func (r *run) warmUpOthers(ctx context.Context, all []*contender) error {
	for _, c := range all {
		if c.side.jvm {
			continue
		}
		if _, err := c.warmUpTurn(ctx); err != nil {
			return fmt.Errorf("%s: %w", c.side.name, err)
		}
	}
	return nil
}

// warmUpKafka loads the first contender until it is steady, or the time for that is over.
func (r *run) warmUpKafka(ctx context.Context, all []*contender, w *WarmUp) error {
	var withFsync turnFunc
	for _, c := range all[1:] {
		if c.side.jvm {
			withFsync = c.warmUpTurn
		}
	}
	restore := favorCompilers(r.kafka.brokers)
	defer restore()
	began := time.Now()
	err := w.extend(ctx, all[0].warmUpTurn, withFsync, began.Add(r.warmUpLimit()))
	r.kafkaIsNew = false
	fmt.Fprintf(r.log, "Kafka's warm-up: %.0f s, steady %t, µs %.3g, compiling %.2f\n", time.Since(began).Seconds(), w.Steady, w.CPU, w.Compiling)
	return err
}

// alternate returns the turns of each side. Every second round runs in reverse order.
func (r *run) alternate(ctx context.Context, row string, all []*contender, rounds int) (map[string][]Turn, error) {
	turns := map[string][]Turn{}
	order := slices.Clone(all)
	for range rounds {
		for _, c := range order {
			turn, err := r.steadyTurn(ctx, r.undisturbed(c.turn))
			if err != nil {
				return nil, fmt.Errorf("%s: %w", c.side.name, err)
			}
			turns[c.side.name] = append(turns[c.side.name], turn)
			fmt.Fprintf(r.log, "%s %s %s\n", row, turn, c.side.name)
		}
		slices.Reverse(order)
	}
	for _, c := range all {
		if err := c.checkCount(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", c.side.name, err)
		}
	}
	return turns, nil
}

// release deletes the topics of a row and stops its servers, except Kafka.
func (r *run) release(ctx context.Context, all []*contender) (err error) {
	for _, c := range all {
		err = errors.Join(err, c.closeTopic(ctx))
		if c.link != nil {
			c.link.Close()
		}
		if !c.side.jvm {
			err = errors.Join(err, c.server.stop())
		}
	}
	return err
}

// touchMemory flushes the file system, so that a turn does not compete with the write-back of the one before. It then
// writes and deletes a file of a little more than size bytes. In a virtual machine, the first touch of a page is
// several times slower than writing it, and the turn reuses these pages.
func (r *run) touchMemory(size int64) error {
	f, err := os.Create(filepath.Join(r.dir, "pages"))
	if err != nil {
		return err
	}
	err = unix.Syncfs(int(f.Fd()))
	chunk := make([]byte, 1<<20)
	for left := size + size/4; left > 0 && err == nil; left -= int64(len(chunk)) {
		_, err = f.Write(chunk)
	}
	return errors.Join(err, f.Close(), os.Remove(f.Name()))
}
