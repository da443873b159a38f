package peer

import (
	"context"
	"errors"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/rabbitmq/amqp091-go"
)

var (
	rabbitClassic = Maker{Name: "rabbitmq classic", Binary: rabbitScript, Ask: rabbitVersion, New: func() Peer { return &rabbitPeer{kind: "classic"} },
		Levels: map[Level]string{Strongest: "confirmed after the write to disk, according to its documentation"},
		Notes:  map[string]string{"C": "a queue: reading acks, 500 messages at a time"}}
	rabbitQuorum = Maker{Name: "rabbitmq quorum", Binary: rabbitScript, Ask: rabbitVersion, New: func() Peer { return &rabbitPeer{kind: "quorum"} },
		Levels: map[Level]string{Strongest: "on disk (its log is fsynced before it confirms)"},
		Notes:  map[string]string{"C": "a queue: reading acks, 500 messages at a time"}}
	rabbitStream = Maker{Name: "rabbitmq stream", Binary: rabbitScript, Ask: rabbitVersion, New: func() Peer { return &rabbitPeer{kind: "stream"} },
		Levels: map[Level]string{Default: "written to the page cache, no explicit fsync"},
		Notes:  map[string]string{"A": "over AMQP 0-9-1", "C": "over AMQP 0-9-1"}}
)

const (
	rabbitAddr   = "127.0.0.1:15672"
	rabbitEpmd   = "14369"
	rabbitScript = "/usr/lib/rabbitmq/bin/rabbitmq-server" // Debian's; it runs as the current user over its own data
)

// rabbitVersion shows the directory of the script, which has the version in its name. rabbitmqctl would leave an epmd
// running that listens on all addresses.
var rabbitVersion = []string{"realpath", rabbitScript}

type rabbitPeer struct {
	connections
	kind string
}

func (p *rabbitPeer) Start(_ Level, dir string) (*Process, error) {
	conf, plugins := filepath.Join(dir, "rabbitmq.conf"), filepath.Join(dir, "enabled_plugins")
	err := errors.Join(os.WriteFile(conf, []byte("listeners.tcp.1 = "+rabbitAddr+"\nlog.console = true\nlog.file = false\nlog.console.level = error\n"), 0o600),
		os.WriteFile(plugins, []byte("[].\n"), 0o600))
	if err != nil {
		return nil, err
	}
	env := []string{"HOME=" + dir, "RABBITMQ_NODENAME=peers@localhost", "RABBITMQ_MNESIA_BASE=" + dir, "RABBITMQ_LOG_BASE=" + dir,
		"RABBITMQ_CONFIG_FILE=" + conf, "RABBITMQ_ENABLED_PLUGINS_FILE=" + plugins, "RABBITMQ_CONF_ENV_FILE=/dev/null",
		"RABBITMQ_DIST_PORT=15673", "ERL_EPMD_PORT=" + rabbitEpmd, "ERL_EPMD_ADDRESS=127.0.0.1",
		"RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS=-kernel inet_dist_use_interface {127,0,0,1}"}
	proc, err := Launch(dir, env, "epmd", "-address", "127.0.0.1", "-port", rabbitEpmd)
	if err != nil {
		return nil, err
	}
	if err := proc.add(dir, env, rabbitScript); err != nil {
		return proc, err
	}
	if err := listening(rabbitAddr, time.Minute); err != nil {
		return proc, err
	}
	time.Sleep(time.Second) // it listens a moment before it is ready
	return proc, nil
}

func (p *rabbitPeer) channel(prefetch int) (*amqp091.Channel, error) {
	conn, err := amqp091.DialConfig("amqp://guest:guest@"+rabbitAddr+"/", amqp091.Config{Locale: "en_US", Dial: p.Dial})
	if err != nil {
		return nil, err
	}
	p.keep(conn)
	ch, err := conn.Channel()
	if err == nil && prefetch > 0 {
		err = ch.Qos(prefetch, 0, false)
	}
	return ch, err
}

func (p *rabbitPeer) Prepare(Use) error {
	ch, err := p.channel(0)
	if err != nil {
		return err
	}
	_, err = ch.QueueDeclare("t", true, false, false, false, amqp091.Table{"x-queue-type": p.kind})
	return err
}

// errRefused is a message that was not confirmed.
var errRefused = errors.New("not confirmed")

// publisher returns functions that publish one message, and that wait until the unconfirmed messages are within a
// limit.
func (p *rabbitPeer) publisher() (publish func([]byte) error, settle func(left int) error, err error) {
	ch, err := p.channel(0)
	if err != nil {
		return nil, nil, err
	}
	if err := ch.Confirm(false); err != nil {
		return nil, nil, err
	}
	confirmations := ch.NotifyPublish(make(chan amqp091.Confirmation, 4096))
	waiting := 0
	publish = func(b []byte) error {
		waiting++
		return ch.PublishWithContext(context.Background(), "", "t", false, false, amqp091.Publishing{DeliveryMode: amqp091.Persistent, Body: b})
	}
	return publish, func(left int) error {
		for ; waiting > left; waiting-- {
			if c, ok := <-confirmations; !ok || !c.Ack {
				return errRefused
			}
		}
		return nil
	}, nil
}

func (p *rabbitPeer) Batch(id int) (func([][]byte) error, error) {
	send, flush, err := p.stream(0)
	return func(messages [][]byte) error {
		if err := send(messages); err != nil {
			return err
		}
		return flush()
	}, err
}

func (p *rabbitPeer) stream(ahead int) (func([][]byte) error, func() error, error) {
	publish, settle, err := p.publisher()
	return func(messages [][]byte) error {
		for _, m := range messages {
			if err := publish(m); err != nil {
				return err
			}
		}
		return settle(ahead)
	}, func() error { return settle(0) }, err
}

func (p *rabbitPeer) Stream(int) (func([][]byte) error, func() error, error) { return p.stream(2000) }

func (p *rabbitPeer) consume(prefetch int) (<-chan amqp091.Delivery, error) {
	ch, err := p.channel(prefetch)
	if err != nil {
		return nil, err
	}
	var args amqp091.Table
	if p.kind == "stream" {
		args = amqp091.Table{"x-stream-offset": "first"}
	}
	return ch.Consume("t", "", false, false, false, false, args)
}

func (p *rabbitPeer) Read(n int, see func([]byte)) error {
	deliveries, err := p.consume(2000)
	if err != nil {
		return err
	}
	for d := range deliveries {
		see(d.Body)
		if n--; n%500 == 0 {
			if err := d.Ack(true); err != nil {
				return err
			}
		}
		if n == 0 {
			return nil
		}
	}
	return amqp091.ErrClosed
}

func (p *rabbitPeer) Single() (func([]byte) error, error) {
	publish, settle, err := p.publisher()
	return func(b []byte) error {
		if err := publish(b); err != nil {
			return err
		}
		return settle(2000)
	}, err
}

func (p *rabbitPeer) Follow(see func([]byte)) error {
	deliveries, err := p.consume(1000)
	go func() {
		for d := range deliveries {
			see(d.Body)
			if d.Ack(false) != nil {
				return
			}
		}
	}()
	return err
}

func (p *rabbitPeer) Work(workers, n int, see func([]byte)) error {
	var acked atomic.Int64
	done := make(chan error, workers+1)
	for range workers {
		deliveries, err := p.consume(100)
		if err != nil {
			return err
		}
		go func() {
			for d := range deliveries {
				see(d.Body)
				if err := d.Ack(false); err != nil {
					done <- err
					return
				}
				if acked.Add(1) == int64(n) {
					done <- nil
				}
			}
		}()
	}
	return <-done
}
