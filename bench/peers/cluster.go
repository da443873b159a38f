package main

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"runtime"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/bench/gauge"
	"github.com/millrace-mq/millrace/bench/peers/peer"
)

// clusterRun is the settings of `peers cluster`.
type clusterRun struct {
	dir        string
	duration   time.Duration
	rest       time.Duration
	trials     int
	limit      time.Duration
	partitions int
	roundTrip  time.Duration
}

// clusterRow is one measurement on a fresh cluster.
type clusterRow struct {
	name, what string
	only       string // the one broker that it applies to; empty = all
	measure    func(*clusterRun, peer.Cluster) (string, error)
}

var clusterRows = []clusterRow{
	{"kill", "publish gap after kill -9 of the leader", "", (*clusterRun).kill},
	{"freeze", "publish gap after SIGSTOP of the leader", "", (*clusterRun).freeze},
	{"transfer", "publish gap of a planned transfer", "", (*clusterRun).transfer},
	{"idle", "idle partitions, the busiest node", "millrace", (*clusterRun).idle},
}

// runCluster measures three nodes of each broker on this machine, and prints a Markdown table.
func runCluster(args []string, out io.Writer) error {
	runtime.LockOSThread() // the nodes die with the thread that started them
	defer runtime.UnlockOSThread()
	var r clusterRun
	fs := flags("cluster")
	rows := fs.String("rows", "kill,freeze,transfer,idle", "`LIST` of rows")
	peers := fs.String("peers", "millrace,nats", "`LIST` of brokers")
	fs.StringVar(&r.dir, "dir", os.TempDir(), "`DIR` for the brokers' data; the disk matters")
	fs.DurationVar(&r.duration, "duration", 3*time.Second, "length of a measurement of idle cost")
	fs.DurationVar(&r.rest, "rest", 25*time.Second, "wait before idle cost is measured, until idle logs are closed")
	fs.IntVar(&r.trials, "trials", 50, "faults of each kind")
	fs.DurationVar(&r.limit, "limit", time.Hour, "begin no further fault of a kind after this time, if there were three")
	fs.IntVar(&r.partitions, "partitions", 3000, "idle partitions")
	fs.DurationVar(&r.roundTrip, "link", 0, linkUsage)
	if err := fs.Parse(args); err != nil {
		return err
	}
	if r.trials < 1 || r.duration <= 0 || r.roundTrip < 0 {
		return errors.New("-trials and -duration must be positive, and -link must not be negative")
	}
	for name := range strings.SplitSeq(*rows, ",") {
		if !slices.ContainsFunc(clusterRows, func(row clusterRow) bool { return row.name == name }) {
			return fmt.Errorf("unknown row %q", name)
		}
	}
	fmt.Fprint(out, "| three nodes | broker | result |\n|---|---|---|\n")
	var failed error
	for _, row := range clusterRows {
		for _, m := range peer.All {
			if m.NewCluster == nil || !slices.Contains(strings.Split(*rows, ","), row.name) || !slices.Contains(strings.Split(*peers, ","), m.Name) || row.only != "" && row.only != m.Name {
				continue
			}
			result := m.Binary + " is not installed"
			if !m.Missing() {
				var err error
				if result, err = r.run(row, m.NewCluster()); err != nil {
					result, failed = "failed", errors.Join(failed, fmt.Errorf("%s, %s: %w", row.name, m.Name, err))
				}
			}
			fmt.Fprintf(out, "| %s | %s | %s |\n", row.what, m.Name, result)
		}
	}
	return failed
}

func (r *clusterRun) run(row clusterRow, c peer.Cluster) (string, error) {
	dir, err := os.MkdirTemp(r.dir, "peers-cluster-")
	if err != nil {
		return "", err
	}
	defer os.RemoveAll(dir)
	defer c.Stop()
	c.SetRoundTrip(r.roundTrip)
	if err := startCluster(c, peer.Strongest, dir); err != nil {
		return "", err
	}
	return row.measure(r, c)
}

// startCluster starts c and waits until its replicas are in sync.
func startCluster(c peer.Cluster, level peer.Level, dir string) error {
	if err := c.Start(level, dir); err != nil {
		return err
	}
	_, err := peer.AwaitLeader(c)
	return err
}

func (r *clusterRun) kill(c peer.Cluster) (string, error) {
	return r.gaps(c, func(leader int) error { return c.Nodes().Signal(leader, syscall.SIGKILL) }, c.Nodes().Start)
}

func (r *clusterRun) freeze(c peer.Cluster) (string, error) {
	return r.gaps(c, func(leader int) error { return c.Nodes().Signal(leader, syscall.SIGSTOP) },
		func(leader int) error { return c.Nodes().Signal(leader, syscall.SIGCONT) })
}

func (r *clusterRun) transfer(c peer.Cluster) (string, error) {
	return r.gaps(c, func(int) error { return c.Transfer() }, func(int) error { return nil })
}

// gaps injects a fault while one producer sends one message at a time. The gap of a trial is the longest that a
// message waited for its acknowledgement, up to the 20th that was sent after the fault.
func (r *clusterRun) gaps(c peer.Cluster, fault, repair func(leader int) error) (string, error) {
	send, err := c.Sender()
	message := make([]byte, messageSize)
	if err == nil {
		err = send(message)
	}
	var gaps []time.Duration
	end := time.Now().Add(r.limit)
	for err == nil && len(gaps) < r.trials && (len(gaps) < 3 || time.Now().Before(end)) {
		var leader int
		if leader, err = peer.AwaitLeader(c); err != nil {
			break
		}
		injected := make(chan error, 1)
		time.AfterFunc(50*time.Millisecond, func() { injected <- fault(leader) })
		var gap time.Duration
		for after := 0; after < 20 && err == nil; after += len(injected) {
			began := time.Now()
			err = send(message)
			gap = max(gap, time.Since(began))
		}
		gaps, err = append(gaps, gap), errors.Join(err, <-injected, repair(leader))
	}
	if err != nil {
		return "", err
	}
	slices.Sort(gaps)
	at := func(share float64) int64 { return gaps[int(math.Ceil(share*float64(len(gaps))))-1].Milliseconds() }
	return fmt.Sprintf("median %d ms, longest %d ms of %d", at(0.5), at(1), len(gaps)), nil
}

func (r *clusterRun) idle(c peer.Cluster) (string, error) {
	if err := c.(interface{ AddPartitions(int) error }).AddPartitions(r.partitions); err != nil {
		return "", err
	}
	if _, err := peer.AwaitLeader(c); err != nil {
		return "", err
	}
	var usage [2][3]gauge.Usage
	for i, wait := range []time.Duration{r.rest, r.duration} {
		time.Sleep(wait)
		for node, p := range c.Nodes().Processes {
			var err error
			if usage[i][node], err = p.Usage(); err != nil {
				return "", err
			}
		}
	}
	var cpu time.Duration
	var memory int64
	for node, u := range usage[1] {
		cpu, memory = max(cpu, u.CPU-usage[0][node].CPU), max(memory, u.RSSPeak)
	}
	return fmt.Sprintf("%d partitions: %.1f %% of a core, peak %d MiB", r.partitions, 100*cpu.Seconds()/r.duration.Seconds(), memory>>20), nil
}
