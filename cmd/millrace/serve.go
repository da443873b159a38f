package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"os"
	"os/signal"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/config"
	"github.com/millrace-mq/millrace/broker/http"
	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/broker/server/operator"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/journal"
	"github.com/millrace-mq/millrace/internal/api/httpapi"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// serveOptions are what the command line adds to a configuration.
type serveOptions struct {
	portFile  string
	banner    bool // a summary for people instead of a log line
	dev       bool // with next steps
	temporary bool // the data is removed afterwards
	nodes     int  // of dev: processes of a cluster; 0 = one standalone broker

	again func() (*config.Config, error) // reads the configuration anew
}

// serve runs a broker until ctx ends, a signal comes or the disk fails.
func serve(ctx context.Context, c *cli.Call, cfg *config.Config, o serveOptions) error {
	began := c.Now()
	signals := make(chan os.Signal, 4)
	signal.Notify(signals, os.Interrupt, syscall.SIGTERM)
	defer signal.Stop(signals)
	hangups := make(chan os.Signal, 1)
	signal.Notify(hangups, syscall.SIGHUP)
	defer signal.Stop(hangups)

	recovery := &recoveryNotes{}
	log, lines := newLog(c, cfg, recovery, o.banner)
	svc, err := newService(c, log)
	if err != nil {
		return err
	}
	defer svc.close()
	var facts hostFacts
	facts.openFiles, facts.openFilesErr = raiseOpenFiles()
	limit, restoreLimit := limitMemory(c.Getenv("GOMEMLIMIT", ""), os.DirFS("/"))
	defer restoreLimit()
	facts.memoryLimit = limit
	if err := checkPortFile(o.portFile); err != nil {
		return err
	}
	r := newRunning(cfg, lines)
	err = r.start(ctx, c, log, svc, &desk{r: r, log: log, again: o.again})
	if ctx.Err() != nil && errors.Is(err, context.Canceled) { // only joining waits on ctx
		log.Info("stopped before joining a cluster")
		return nil
	}
	if err != nil {
		return err
	}
	if err := r.startAPI(o.dev, log); err != nil {
		return errors.Join(err, r.cut())
	}
	recovery.end()
	facts.fileSystem = fileSystem(cfg.Storage.DataDir)
	facts.free, facts.total, facts.spaceErr = r.disk.Space()
	s := summary{build: readBuild(), config: cfg, options: o, host: facts, broker: r.broker, addr: r.addr, http: r.httpAddr(), api: r.apiAddr(), member: r.member, recovery: recovery}
	if err := s.tell(c, log, c.Now().Sub(began)); err != nil {
		return errors.Join(err, r.cut())
	}
	if err := writePortFile(o.portFile, ports{Client: r.addr, HTTP: r.httpAddr(), API: r.apiAddr(), Peer: r.member.addr(), PID: os.Getpid()}); err != nil {
		return errors.Join(fmt.Errorf("port file: %w", err), r.cut())
	}
	svc.ready("serving clients at "+r.addr, r.server)
	r.await(ctx, signals, hangups, o.again, log)
	svc.stopping(r.config.Load().DrainGrace + r.config.Load().DrainTimeout)
	err = r.end(signals, log)
	if r.expelled != nil {
		err = errors.Join(err, cli.WithCode(cli.ExitConfig, r.expelled))
	}
	if o.portFile != "" {
		err = errors.Join(err, os.Remove(o.portFile))
	}
	return err
}

// running is a broker and its server, from start to end.
type running struct {
	disk      vfs.FS
	broker    *broker.Broker
	server    *server.Server
	member    *member         // nil = standalone
	http      *http.Server    // nil = there is none
	api       *httpapi.Server // nil = there is none
	options   server.Options  // of server
	meters    *metrics.Meters
	addr      string
	journal   *journal.Journal // of the log
	asked     chan struct{}    // capacity 1: an operator wants it to end
	files     *credentials
	expelled  error                         // why it is not a member, if it did not expect that; set by await
	leaving   atomic.Bool                   // it drains, or will
	reloading sync.Mutex                    // held while the configuration is read again
	config    atomic.Pointer[config.Config] // what holds now
	served    chan error                    // why Serve returned
	failed    context.Context               // done at the first failure of the disk, which is its cause
	fail      context.CancelCauseFunc       // never blocks: it is called under the locks of a log
}

// newRunning is a broker that is to be started.
func newRunning(cfg *config.Config, lines *journal.Journal) *running {
	r := &running{served: make(chan error, 1), asked: make(chan struct{}, 1), meters: metrics.NewMeters(), journal: lines}
	r.failed, r.fail = context.WithCancelCause(context.Background())
	r.config.Store(cfg)
	return r
}

// start opens the data directory and begins to serve.
//
// Errors name the directory and, when it is taken, its holder.
func (r *running) start(ctx context.Context, c *cli.Call, log *slog.Logger, svc *service, p operator.Process) error {
	cfg := r.config.Load()
	files, err := openCredentials(cfg, log)
	if err != nil {
		return err
	}
	r.files = files
	dir := cfg.Storage.DataDir
	disk, err := vfs.OS(dir)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	r.disk = disk
	if r.http, err = startHTTP(cfg, log, r.meters, svc.listener("http")); err != nil {
		return errors.Join(err, disk.Close())
	}
	bo := brokerOptions(c, cfg, log, r, svc)
	if r.member, err = prepareMember(ctx, cfg, r.files, &bo, r.fail); err != nil {
		return errors.Join(err, r.closeHTTP(), disk.Close())
	}
	r.broker, err = broker.Open(bo)
	if err == nil {
		if err = r.member.open(); err != nil {
			err = errors.Join(err, r.member.close(), r.broker.Close())
		}
	} else {
		err = errors.Join(err, r.member.close())
	}
	if err != nil {
		if errors.Is(err, vfs.ErrLocked) {
			err = fmt.Errorf("another broker is using it: %w", err)
		}
		return errors.Join(fmt.Errorf("data directory %s: %w", dir, err), r.closeHTTP(), disk.Close())
	}
	listener := svc.listener("client")
	if listener == nil {
		listener, err = net.Listen("tcp", cfg.Listen.Client)
	}
	if err != nil {
		return errors.Join(listenError(cfg.Listen.Client, err), r.closeHTTP(), r.member.close(), r.broker.Close(), disk.Close())
	}
	r.addr = listener.Addr().String()
	options := server.Options{
		Version: readBuild().Version, Log: log, Legacy: cfg.Legacy, Meters: r.meters,
		Connections: serverLimits(cfg).Connections, InflightBytes: cfg.Limits.InflightBytes, ConnInflightBytes: cfg.Limits.ConnInflightBytes,
		Handles: cfg.Limits.Handles, Subscriptions: cfg.Limits.Subscriptions, Process: p,
	}
	if m := r.member; m != nil {
		options.Guard, options.Cluster = m.options.Guard, m.node.Forwarding()
	}
	if err := secure(&options, c, cfg, r.files, disk, listener, log); err != nil {
		return errors.Join(err, listener.Close(), r.closeHTTP(), r.member.close(), r.broker.Close(), disk.Close())
	}
	r.server, r.options = server.New(r.broker, options), options
	if m := r.member; m != nil {
		m.node.Start(m.listener, advertised(cfg.Cluster.AdvertiseClient, cfg.Listen.Client, listener.Addr()), r.server.ServeForwarded)
	}
	go func() { r.served <- r.server.Serve(listener) }()
	if r.http != nil {
		r.http.Attach(r.broker, r.server)
	}
	return nil
}

// httpAddr is where health and metrics are served; empty = nowhere.
func (r *running) httpAddr() string {
	if r.http == nil {
		return ""
	}
	return r.http.Addr()
}

// closeHTTP ends the server of health and metrics.
func (r *running) closeHTTP() error {
	if r.http == nil {
		return nil
	}
	return r.http.Close()
}

// listenError says what to do about an address that cannot be listened at.
func listenError(addr string, err error) error {
	if errors.Is(err, syscall.EADDRINUSE) {
		return fmt.Errorf("listen.client: %s is taken (address already in use); another broker may run there: name another address with --listen, "+
			"or ask that one: millrace health -a %s", addr, addr)
	}
	return fmt.Errorf("listen.client: cannot listen at %s: %w; name another address with --listen", addr, err)
}

func brokerOptions(c *cli.Call, cfg *config.Config, log *slog.Logger, r *running, svc *service) broker.Options {
	host, err := os.Hostname()
	if err != nil {
		host = "an unknown host"
	}
	began := time.Now() // its monotonic part goes on whatever happens to the clock
	o := broker.Options{
		FS: r.disk, Now: func() int64 { return c.Now().UnixNano() }, Log: log,
		Elapsed:     func() int64 { return int64(time.Since(began)) },
		Holder:      fmt.Sprintf("pid %d on %s", os.Getpid(), host),
		WriteBehind: cfg.Storage.WriteBehind, WriteBehindInterval: cfg.Storage.WriteBehindInterval, ParallelSyncs: cfg.Storage.ParallelSyncs,
		JournalBytes: cmp.Or(cfg.Storage.JournalBytes, -1), HoldReserve: true,
		Meters: r.meters, Progress: svc.progress,
	}
	live := liveOptions(cfg)
	o.Topic, o.AutoCreate, o.Topics, o.Partitions, o.CompactRate = live.Topic, live.AutoCreate, live.Topics, live.Partitions, live.CompactRate
	if cfg.OnStorageError == "exit" {
		o.OnStorageError = r.fail
	}
	return o
}

// topicDefaults are the settings of topics that do not say.
func topicDefaults(cfg *config.Config) protocol.TopicSettings {
	t := &cfg.Topic
	defaults := protocol.TopicSettings{
		{ID: protocol.SettingPartitions, Value: uint64(t.Partitions)},
		{ID: protocol.SettingRetention, Value: uint64(t.Retention / time.Millisecond)},
		{ID: protocol.SettingRetentionBytes, Value: uint64(t.RetentionBytes)},
		{ID: protocol.SettingSegmentBytes, Value: uint64(t.SegmentBytes)},
		{ID: protocol.SettingSegmentAge, Value: uint64(t.SegmentAge / time.Millisecond)},
		{ID: protocol.SettingDurability, Value: uint64(cfg.Durability)},
		{ID: protocol.SettingMaxMessageBytes, Value: uint64(t.MaxMessageBytes)},
	}
	if cfg.Listen.Peer != "off" {
		defaults = append(defaults, protocol.Setting{ID: protocol.SettingReplicas, Value: uint64(t.Replicas)})
	}
	return defaults
}

// signalTwin is how long the first signal may take to come by the second way.
const signalTwin = 100 * time.Millisecond

// await waits until there is a reason to stop. At a hangup the configuration is read again.
func (r *running) await(ctx context.Context, signals, hangups <-chan os.Signal, again func() (*config.Config, error), log *slog.Logger) {
	for {
		select {
		case <-r.failed.Done():
			return
		case err := <-r.served:
			r.served <- err
			return
		case <-hangups:
			if _, err := r.readAgain(again, log); err != nil {
				continue // it was logged
			}
		case <-r.asked:
			return
		case r.expelled = <-r.member.removal():
			return
		case <-signals:
			return
		case <-ctx.Done():
			if context.Cause(ctx) != ctx.Err() { // by a signal, which comes to both
				select {
				case <-signals:
				case <-time.After(signalTwin):
				}
			}
			return
		}
	}
}

// failedStopTimeout is how long a broker whose disk failed may take to close before the process exits anyway.
const failedStopTimeout = 10 * time.Second

// end stops, for the reason that await found. A failure of the disk, before or meanwhile, is its error.
func (r *running) end(signals <-chan os.Signal, log *slog.Logger) error {
	return awaitStop(r.failed, signals, log, func() error { return r.stop(signals, log) })
}

// awaitStop runs stop and waits for it. Once failed is done, it waits only until a signal or
// failedStopTimeout, because closing uses the disk that failed and may never return.
func awaitStop(failed context.Context, signals <-chan os.Signal, log *slog.Logger, stop func() error) error {
	var err error
	stopped := make(chan struct{})
	go func() {
		defer close(stopped)
		err = stop()
	}()
	select {
	case <-stopped:
		if failed.Err() == nil {
			return err
		}
	case <-failed.Done():
	}
	log.Error("the disk failed; exiting so that the next start can recover the data", "error", context.Cause(failed))
	select {
	case <-stopped:
		if err != nil {
			log.Warn("closed after the failure", "error", err)
		}
	case <-signals:
		log.Warn("signal received: exiting before the broker is closed")
	case <-time.After(failedStopTimeout):
		log.Warn("the broker did not close in time: exiting", "timeout", failedStopTimeout.String())
	}
	return fmt.Errorf("storage failed: %w", context.Cause(failed))
}

// stop closes the broker: at once when the disk or the listener failed, otherwise after a drain.
func (r *running) stop(signals <-chan os.Signal, log *slog.Logger) error {
	select {
	case <-r.failed.Done():
		return r.cut()
	case err := <-r.served:
		r.served <- err
		return errors.Join(fmt.Errorf("listener: %w", err), r.cut())
	default:
	}
	r.leaving.Store(true)
	grace, timeout := r.config.Load().DrainGrace, r.config.Load().DrainTimeout
	log.Info("stopping", "drain_grace", grace.String(), "drain_timeout", timeout.String())
	err := r.drain(signals, grace, timeout, log)
	log.Info("stopped")
	return err
}

// drain denies readiness, serves on for the grace, and lets clients finish for at most so long; a signal or a failure
// of the disk cuts both short. What was accepted is synced in any case.
func (r *running) drain(signals <-chan os.Signal, grace, timeout time.Duration, log *slog.Logger) error {
	if r.http != nil {
		r.http.Drain()
	}
	if r.member != nil {
		r.member.node.BeginDrain()
	}
	if grace > 0 {
		select {
		case <-time.After(grace):
		case <-signals:
			log.Info("second signal: ending the grace period")
			timeout = 0
		case <-r.failed.Done():
		}
	}
	if timeout > 0 {
		r.member.handover(r.failed)
	}
	ctx, cancel := context.WithTimeout(r.failed, timeout)
	defer cancel()
	done := make(chan error, 1)
	go func() { done <- errors.Join(r.stopAPI(ctx), r.server.Shutdown(ctx)) }()
	var err error
	select {
	case err = <-done:
	case <-ctx.Done():
		r.detach()
		err = <-done
	case <-signals:
		log.Info("second signal: disconnecting clients")
		cancel()
		r.detach()
		err = <-done
	}
	if err != nil { // they were told to leave and had their time
		log.Warn("clients did not disconnect in time", "error", err)
	}
	return r.close()
}

// detach makes the health checks report a stopped broker. It comes before every step that can hang on the disk.
func (r *running) detach() {
	if r.http != nil {
		r.http.Detach()
	}
}

// cut ends everything without waiting for clients.
func (r *running) cut() error {
	r.detach()
	now, cancel := context.WithCancel(context.Background())
	cancel()
	err := r.server.Close()
	if apiErr := r.stopAPI(now); !errors.Is(apiErr, context.Canceled) {
		err = errors.Join(err, apiErr)
	}
	return errors.Join(err, r.close())
}

// close closes the broker under a server that has ended. Health is told until that is done.
func (r *running) close() error {
	err := <-r.served
	if errors.Is(err, net.ErrClosed) {
		err = nil
	}
	r.detach()
	return errors.Join(err, r.member.close(), r.broker.Close(), r.closeHTTP(), r.disk.Close())
}
