package bench

import (
	"context"
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"net"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/settingrules"
)

// Names of the scenarios, as reports and the command line give them.
const (
	ScenarioProduce = "produce"
	ScenarioConsume = "consume"
	ScenarioE2E     = "e2e"
	ScenarioLatency = "latency"
	ScenarioIdle    = "idle"
	ScenarioQueue   = "queue"
	ScenarioDelay   = "delay"
	ScenarioBurst   = "burst"
	ScenarioPending = "pending"
	ScenarioRatio   = "ratio"
)

// ErrFlawed reports that what was delivered is not what was sent.
var ErrFlawed = errors.New("bench: verification failed")

// Limits of a Shape.
const (
	MaxMessages = 1 << 30 // messages of one run: each is accounted for
	MaxClients  = 10_000  // producers or consumers of one run
	MaxWindow   = 1 << 16 // batches a client may have unanswered
)

// Defaults of a Shape that depend on others of its fields.
const (
	windowBytes   = 1 << 20 // bytes in flight per client from which Window is derived
	minWindow     = 64      // batches, so that small batches are pipelined too
	defaultWindow = 1024    // maximum default window, in batches
)

// frameOverhead bounds what a frame and its records cost beside their values.
const (
	frameOverhead  = 64 // bytes of a frame
	recordOverhead = 8  // bytes of each record
)

// Shape describes the workload of a run.
type Shape struct {
	Messages   uint64         // to send, or at most to read; 0 = to read all there is
	Size       int            // bytes of a value
	Clients    int            // producers or consumers
	Conns      int            // connections that producers share; 0 = each has its own
	Batch      int            // records of a frame
	Window     int            // batches a producer may have unanswered; 0 = as many as hold 1 MiB, at least 64 and at most 1024
	Lockstep   bool           // the next batch is sent after the response to the last: Window 1
	Partitions int            // of a new topic; of an existing one, the first so many are used
	Level      protocol.Level // floor of the topic and level asked for
	Linger     time.Duration  // of the producers
	Unnumbered bool           // batches have no sequence numbers, and are not retried
	Rate       float64        // messages per second of all producers together; 0 = as fast as they are acknowledged
	Seed       uint64         // of the payloads
	Topic      string         // empty = a temporary topic, deleted at the end
	Keep       bool           // do not delete it
}

// Progress receives the progress of a run. It is called at the start of each phase; add is then called from any
// goroutine as messages complete, and done once at the end.
type Progress func(phase string, total uint64) (add func(n uint64), done func())

// Bench is a broker to measure, and the callbacks that observe the run.
//
// Ownership: one scenario at a time.
type Bench struct {
	Addr     string
	PID      int      // the broker's process on this machine; 0 = what STATS says, if that process runs here
	Progress Progress // may be nil

	// Client has the credentials and TLS options that are added to a scenario's own.
	Client []client.Option

	// Dial and Enter, if not nil, connect and authenticate in scenarios that use the protocol directly. Enter is called
	// after HELLO if the broker requires authentication, with the reader of its responses.
	Dial  func(ctx context.Context) (net.Conn, error)
	Enter func(conn net.Conn, answers *protocol.Reader) error

	// Left, if not nil, is called for a run's own topic that could not be deleted and may still exist.
	Left func(topic string, err error)

	// Rest is how long the broker idles before its memory is measured; 0 = 3 s.
	Rest time.Duration
}

// Validate refuses a shape that no scenario can run.
//
// Errors: ErrOutOfRange with the field, its value and the limit.
func (s *Shape) Validate() error {
	switch {
	case s.Messages > MaxMessages:
		return fmt.Errorf("%w: %d messages, at most %d", ErrOutOfRange, s.Messages, MaxMessages)
	case s.Size < MinPayload || s.Size > MaxPayload:
		return fmt.Errorf("%w: values of %d bytes, want %d to %d bytes", ErrOutOfRange, s.Size, MinPayload, MaxPayload)
	case s.Clients < 1 || s.Clients > MaxClients:
		return fmt.Errorf("%w: %d clients, want 1 to %d", ErrOutOfRange, s.Clients, MaxClients)
	case s.Conns < 0 || s.Conns > s.Clients:
		return fmt.Errorf("%w: %d connections, want 0 to %d, the number of clients", ErrOutOfRange, s.Conns, s.Clients)
	case s.Batch < 1 || s.Batch > MaxBatch(s.Size):
		return fmt.Errorf("%w: batches of %d messages of %d bytes, want 1 to %d messages in a frame",
			ErrOutOfRange, s.Batch, s.Size, MaxBatch(s.Size))
	case s.Window < 0 || s.Window > MaxWindow:
		return fmt.Errorf("%w: window of %d batches, want 0 to %d", ErrOutOfRange, s.Window, MaxWindow)
	case s.Partitions < 1 || s.Partitions > protocol.MaxPartitions:
		return fmt.Errorf("%w: %d partitions, want 1 to %d", ErrOutOfRange, s.Partitions, protocol.MaxPartitions)
	case s.Level > protocol.LevelQuorum && s.Level != protocol.LevelTopic:
		return fmt.Errorf("%w: level %v", ErrOutOfRange, s.Level)
	case s.Rate < 0 || s.Rate > 1e9:
		return fmt.Errorf("%w: rate of %g messages per second, want 0 to 1e9", ErrOutOfRange, s.Rate)
	}
	return nil
}

// MaxBatch returns how many messages of the given size in bytes fit in a frame: as many as fit in a run, but at
// least one.
func MaxBatch(size int) int {
	return min(max(1, (protocol.MaxRun-frameOverhead)/(recordOverhead+max(size, 0))), protocol.MaxRecords)
}

// MaxShare returns the largest number of messages that any one client gets.
func (s *Shape) MaxShare() uint64 { return s.share(s.Messages, 0) }

// frameSize bounds the size of a batch on the wire, bytes.
func (s *Shape) frameSize() int { return frameOverhead + s.Batch*(recordOverhead+s.Size) }

// window is how many batches a producer may have unanswered.
func (s *Shape) window() int {
	switch {
	case s.Lockstep:
		return 1
	case s.Window > 0:
		return s.Window
	}
	return min(max(windowBytes/s.frameSize(), minWindow), defaultWindow)
}

// producing returns the producer options. A lost connection ends a run, even with numbered batches.
func (s *Shape) producing() []client.ProducerOption {
	opts := []client.ProducerOption{client.Durable(s.Level), client.Linger(s.Linger)}
	if s.Unnumbered {
		opts = append(opts, client.NoRetry())
	}
	return opts
}

// share is how many of n messages client i of the shape has.
func (s *Shape) share(n uint64, i int) uint64 {
	k := n / uint64(s.Clients)
	if uint64(i) < n%uint64(s.Clients) {
		k++
	}
	return k
}

// open connects one client. lost is called when its connection ends without being closed: a measurement that continues
// after a reconnect would measure the pause. With several addresses the client fails over instead, and the pause is
// part of what is measured.
func (b *Bench) open(ctx context.Context, name string, lost func(error)) (*client.Client, error) {
	if strings.Contains(b.Addr, ",") {
		lost = func(error) {}
	}
	return client.Open(ctx, b.Addr, append([]client.Option{client.Name("bench-" + name), client.WithHooks(client.Hooks{
		Disconnected: func(_ string, err error, _ time.Duration) { lost(err) },
	})}, b.Client...)...)
}

// phase begins a phase of the progress.
func (b *Bench) phase(name string, total uint64) (add func(uint64), done func()) {
	if b.Progress == nil {
		return func(uint64) {}, func() {}
	}
	return b.Progress(name, total)
}

// stage is a scenario's fixture: an admin connection, the topic and the meters.
type stage struct {
	*Bench
	shape Shape
	admin *client.Client
	meter *meter
	topic string
	own   bool // topic is ours to delete
	start runStart
}

// set connects, makes the topic if create says so, and readies the meters.
func (b *Bench) set(ctx context.Context, scenario string, shape Shape, create bool) (_ *stage, err error) {
	if err := shape.Validate(); err != nil {
		return nil, err
	}
	s := &stage{Bench: b, shape: shape, topic: shape.Topic}
	if s.admin, err = b.open(ctx, scenario, func(error) {}); err != nil {
		return nil, err
	}
	s.meter, err = newMeter(ctx, s.admin, b.PID)
	if err == nil && s.meter.inMemory && (shape.Level == protocol.LevelDurable || shape.Level == protocol.LevelQuorum) {
		err = fmt.Errorf("the broker keeps its data in memory, so the level %s cannot be measured; use --durable written", shape.Level)
	}
	if err == nil && create {
		err = s.create(ctx, scenario)
	}
	if err != nil {
		return nil, s.strike(ctx, err) // the topic may exist even though no response arrived
	}
	return s, nil
}

// create makes the topic of a run, unless it exists.
func (s *stage) create(ctx context.Context, scenario string) error {
	if s.topic == "" {
		name, err := newName("bench-" + scenario + "-")
		if err != nil {
			return err
		}
		s.topic, s.own = name, !s.shape.Keep
	} else if info, err := s.admin.DescribeTopic(ctx, s.topic); err == nil { // CreateTopic reports any failure
		return s.shape.checkTopic(&info)
	}
	settings := protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: uint64(s.shape.Partitions)}}
	if s.shape.Level != protocol.LevelTopic {
		settings = append(settings, protocol.Setting{ID: protocol.SettingDurability, Value: uint64(s.shape.Level)})
	}
	if n := s.shape.Size; n > protocol.DefaultMessageBytes {
		settings = append(settings, protocol.Setting{ID: protocol.SettingMaxMessageBytes, Value: uint64(n)})
	}
	_, err := s.admin.CreateTopic(ctx, s.topic, settings, s.shape.Topic != "")
	return err
}

// checkTopic checks that the shape can be measured in an existing topic. Another durability would falsify the result.
func (s *Shape) checkTopic(topic *protocol.TopicInfo) error {
	if n := len(topic.Partitions); n < s.Partitions {
		return fmt.Errorf("%w: %s has partitions = %d, not the requested %d", client.ErrTopicDiffers, s.Topic, n, s.Partitions)
	}
	level, differs := settingrules.TopicDiffers(topic.Settings, protocol.Setting{ID: protocol.SettingDurability, Value: uint64(s.Level)})
	if differs && s.Level != protocol.LevelTopic {
		return fmt.Errorf("%w: %s has the durability %s, not %s; use --durable %[3]s", client.ErrTopicDiffers, s.Topic, protocol.Level(level), s.Level)
	}
	return nil
}

// newName returns a unique name.
func newName(prefix string) (string, error) {
	var nonce [6]byte
	if _, err := rand.Read(nonce[:]); err != nil {
		return "", err
	}
	return prefix + hex.EncodeToString(nonce[:]), nil
}

// strikeTimeout limits the cleanup after a run's context has ended.
const strikeTimeout = 5 * time.Second

// strike deletes the run's own topic, even if the run failed or ctx ended, and disconnects. The run's error, err, takes
// precedence. Left is called if the topic remains.
func (s *stage) strike(ctx context.Context, err error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), strikeTimeout)
	defer cancel()
	if s.own {
		failed := s.admin.DeleteTopic(ctx, s.topic)
		if err != nil && errors.Is(failed, protocol.UnknownTopic) {
			failed = nil // it was never made
		}
		if failed != nil && s.Left != nil {
			s.Left(s.topic, failed)
		}
		if err == nil {
			err = failed
		}
	}
	closed := s.admin.Close()
	if err == nil {
		err = closed
	}
	return err
}

// loopback reports whether addr is a loopback address, without resolving it.
func loopback(addr string) bool {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return false
	}
	ip := net.ParseIP(host)
	return host == "localhost" || ip != nil && ip.IsLoopback()
}
