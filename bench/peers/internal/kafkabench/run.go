package kafkabench

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"runtime"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// patience limits one step, such as a start or a turn, so that a row that hangs does not hold up the others.
const patience = time.Minute

// Options configures a run. Dir and Jars are absolute paths.
type Options struct {
	Rows     []Row
	File     string // of the results
	Dir      string // for the servers' data
	Jars     string // directory of Apache Kafka's jars
	Turns    int
	TurnTime time.Duration
	Budget   time.Duration           // for the whole run; only warm-ups are shortened to meet it
	Prepare  func(bytes int64) error // readies the machine for a turn that writes about so much
	Log      io.Writer
}

type run struct {
	Options
	base       Result // what all results have in common
	cert       *certificate
	startKafka func(ctx context.Context, nodes int) (*server, error)
	kafka      *server // nil if none is running
}

// Run measures the rows and saves each at once. A row that fails keeps its earlier result, and the run continues.
func Run(ctx context.Context, o Options) error {
	if _, err := Read(o.File); err != nil {
		return err
	}
	versions, err := javaVersions(o.Jars)
	if err != nil {
		return err
	}
	r := &run{Options: o}
	r.startKafka = r.startApacheKafka
	r.base.Versions = append([]string{peer.All[0].Version()}, versions...)
	return r.measureAll(ctx)
}

func (r *run) measureAll(ctx context.Context) (err error) {
	runtime.LockOSThread() // the servers die with the thread that started them
	defer runtime.UnlockOSThread()
	if r.base.Machine, err = gauge.ReadMachine(); err != nil {
		return err
	}
	if r.cert, err = newCertificate(r.Dir); err != nil {
		return err
	}
	var failures []error
	end := time.Now().Add(r.Budget)
	for i, row := range r.Rows {
		began := time.Now()
		allowed := time.Duration(float64(time.Until(end)) * shareOfTime(r.Rows[i:], r.kafka.nodes()))
		result, err := r.measure(ctx, row, began.Add(allowed))
		if err == nil {
			err = save(r.File, result)
		}
		if err != nil {
			fmt.Fprintf(r.Log, "%s FAILED: %v\n", row.Name, err)
			failures = append(failures, fmt.Errorf("%s: %w", row.Name, err))
		}
		fmt.Fprintf(r.Log, "%s took %.0f s\n", row.Name, time.Since(began).Seconds())
		if ctx.Err() != nil {
			break
		}
	}
	return errors.Join(append(failures, context.Cause(ctx), r.kafka.stop())...)
}

// ensureKafka starts Kafka unless it is running with that many nodes.
func (r *run) ensureKafka(ctx context.Context, nodes int) error {
	if r.kafka.nodes() == nodes && r.kafka.checkRunning() == nil {
		return nil
	}
	stopErr := r.kafka.stop()
	started, err := r.startKafka(ctx, nodes)
	r.kafka = started
	return errors.Join(stopErr, err)
}

// measure warms Kafka up and then alternates between the sides. It repeats both if Kafka did not stay steady,
// and tries to finish by end.
func (r *run) measure(ctx context.Context, row Row, end time.Time) (result Result, err error) {
	result = r.base
	result.Row = row.Name
	result.Began = time.Now().UTC().Truncate(time.Second)
	result.TurnTime = r.TurnTime
	result.Turns = map[Side][]Turn{}
	if err := r.ensureKafka(ctx, row.Nodes); err != nil {
		return result, err
	}
	var order []*contender
	defer func() { err = errors.Join(err, r.release(ctx, order)) }()
	values := events(row.size)
	for _, side := range row.sides {
		c, err := r.newContender(ctx, row, side, values, "")
		if err != nil {
			return result, fmt.Errorf("%s: %w", side, err)
		}
		order = append(order, c)
	}

	for {
		if err := r.warmUp(ctx, order, &result.WarmUp, end); err != nil {
			return result, fmt.Errorf("warm-up: %w", err)
		}
		rounds, began := r.Turns, time.Now()
		if row.kind == tools {
			rounds = 1 // a turn starts two JVMs
		}
		measured, err := r.alternate(ctx, order, rounds)
		if err != nil {
			return result, err
		}
		for i, c := range order {
			result.Turns[c.side] = measured[i]
		}
		result.WarmUp.confirm(result.Turns[Kafka])
		fmt.Fprintf(r.Log, "%s measured: steady %t\n", row.Name, result.WarmUp.Steady)
		if result.WarmUp.Steady || time.Until(end) < 2*time.Since(began) { // a repeat also warms up
			return result, nil
		}
	}
}

// warmUp gives each new side of millrace one turn, and then warms up Kafka, which is the first contender.
func (r *run) warmUp(ctx context.Context, all []*contender, w *WarmUp, end time.Time) error {
	kafka, reserved := all[0], r.Turns*len(all)
	if kafka.kind == tools { // franz-go warms Kafka up with a similar load
		kafka.kind, reserved = streaming, 20
		defer func() { kafka.kind = tools }()
	}
	var withFsync turnFunc
	for _, c := range all[1:] {
		if c.side == KafkaFsync {
			withFsync = c.turn
		} else if c.kind != tools && len(w.CPU) == 0 {
			if _, err := c.turn(ctx); err != nil {
				return fmt.Errorf("%s: %w", c.side, err)
			}
		}
		if c.kind == sharing { // the locks of the records that its members have prefetched would expire meanwhile
			if err := c.closeTopic(ctx); err != nil {
				return fmt.Errorf("%s: %w", c.side, err)
			}
		}
	}
	if err := w.extend(ctx, kafka.turn, withFsync, end, reserved); err != nil {
		return err
	}
	for _, c := range all {
		c.written = cmp.Or(c.written, kafka.written)
	}
	fmt.Fprintf(r.Log, "%s warm-up: steady %t, µs %.3g, compiling %.2f\n", kafka.Name, w.Steady, w.CPU, w.Compiling)
	return nil
}

// alternate returns the turns of each contender. Every second round runs in reverse order.
func (r *run) alternate(ctx context.Context, all []*contender, rounds int) ([][]Turn, error) {
	turns := make([][]Turn, len(all))
	for round := range rounds {
		for i := range all {
			if round%2 == 1 {
				i = len(all) - 1 - i
			}
			c := all[i]
			name := strings.TrimSpace(string(c.side) + " " + c.server.programs)
			turn, err := c.turn(ctx)
			if err != nil {
				return nil, fmt.Errorf("%s: %w", name, err)
			}
			turns[i] = append(turns[i], turn)
			fmt.Fprintf(r.Log, "%s %9.0f msg/s %8.2f µs %s\n", c.Name, turn.Load.Rate, turn.Load.CPU, name)
		}
	}
	for _, c := range all {
		if err := c.checkCount(ctx); err != nil {
			return nil, fmt.Errorf("%s: %w", c.side, err)
		}
	}
	return turns, nil
}

// release deletes the topics of a row and stops its servers, except Kafka.
func (r *run) release(ctx context.Context, all []*contender) (err error) {
	for _, c := range all {
		err = errors.Join(err, c.closeTopic(ctx))
		if c.server != r.kafka {
			err = errors.Join(err, c.server.stop())
		}
	}
	return err
}

// newContender gives each side of millrace its own processes, so that their peak memory is that of the row.
func (r *run) newContender(ctx context.Context, row Row, side Side, values [][]byte, programs string) (*contender, error) {
	row.tls = row.tls || side == GoTLS
	if side == KafkaFsync {
		row.ReadText = "" // fsync does not affect reading
	}
	c := &contender{Row: row, side: side, server: r.kafka, values: values, window: r.TurnTime, prepare: r.Prepare, jars: r.Jars}
	if side != Kafka && side != KafkaFsync {
		own, err := r.startMillrace(ctx, row, side == Gateway, programs)
		if err != nil {
			return nil, err
		}
		c.server = own
	}
	c.franz = franz{endpoint: c.server.kafka, row: row, fsync: side == KafkaFsync}
	if row.tls {
		c.franz.endpoint = c.server.kafkaTLS
	}
	c.driver = c.franz
	if side == Go || side == GoTLS {
		c.driver = native{c.server.native, row}
	}
	return c, nil
}
