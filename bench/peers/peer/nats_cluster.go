package peer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type natsCluster struct {
	natsPeer
	nodes Nodes
	js    jetstream.JetStream
	conn  *nats.Conn
}

func (c *natsCluster) Nodes() *Nodes { return &c.nodes }

func (c *natsCluster) Start(level Level, dir string) error {
	clients, routes, err := c.nodes.prepare(dir, 3)
	if err != nil {
		return err
	}
	c.servers = strings.Join(clients, ",")
	for i := range clients {
		text := fmt.Sprintf("server_name: \"%d\"\nlisten: %q\njetstream { store_dir: %q, sync_interval: %q, max_file_store: 40GB }\n"+
			"cluster { name: peers, listen: %q, routes: [\"nats://%s\"] }\n",
			i, clients[i], c.nodes.dirs[i], natsSyncInterval(level), routes[i], strings.Join(routes, `", "nats://`))
		if err := os.WriteFile(filepath.Join(c.nodes.dirs[i], "nats.conf"), []byte(text), 0o600); err != nil {
			return err
		}
		c.nodes.commands[i] = []string{"nats-server", "-c", "nats.conf"}
		if err := errors.Join(c.nodes.Start(i), listening(clients[i], time.Minute)); err != nil {
			return err
		}
	}
	if c.js, c.conn, err = c.open(1, natsQuickFailover...); err != nil {
		return err
	}
	for i := range max(len(c.subjects), 1) {
		if err := retry(func() error { return c.createStream(natsSubject(i)) }); err != nil {
			return err
		}
	}
	return nil
}

func (c *natsCluster) createStream(subject string) error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_, err := c.js.CreateStream(ctx, jetstream.StreamConfig{Name: strings.ToUpper(subject), Subjects: []string{subject}, Storage: jetstream.FileStorage, Replicas: 3})
	return err
}

// natsSubject returns the subject of a stream. The first is that of the single server.
func natsSubject(stream int) string {
	if stream == 0 {
		return "t"
	}
	return fmt.Sprint("t", stream)
}

// SetPartitions sets the number of streams. Like a partition, each is a Raft group.
func (c *natsCluster) SetPartitions(n int) {
	for i := range n {
		c.subjects = append(c.subjects, natsSubject(i))
	}
}

// natsQuickFailover keeps the client's own timers out of the publish gap. By default it takes minutes to notice a
// frozen server.
var natsQuickFailover = []nats.Option{nats.PingInterval(250 * time.Millisecond), nats.ReconnectWait(10 * time.Millisecond),
	nats.Timeout(250 * time.Millisecond), nats.MaxReconnects(-1)}

func (c *natsCluster) Stop() {
	c.Close()
	c.nodes.stop()
}

func (c *natsCluster) Leader() (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	s, err := c.js.Stream(ctx, "T")
	if err != nil {
		return 0, err
	}
	info := s.CachedInfo().Cluster
	for _, r := range info.Replicas {
		if !r.Current || r.Offline || r.Active > time.Second {
			return 0, fmt.Errorf("replica %s is not in sync", r.Name)
		}
	}
	return strconv.Atoi(info.Leader)
}

func (c *natsCluster) Transfer() error {
	_, err := c.conn.Request("$JS.API.STREAM.LEADER.STEPDOWN.T", nil, 10*time.Second)
	return err
}

func (c *natsCluster) Pipeline(_ int, acked func([]byte)) (func([][]byte) error, func() error, error) {
	_, conn, err := c.open(1)
	if err != nil {
		return nil, nil, err
	}
	var failed atomic.Pointer[error]
	failed.Store(new(error))
	options := []jetstream.JetStreamOpt{jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { failed.Store(&err) })}
	if acked != nil {
		options = append(options, jetstream.WithPublishAsyncAckHandler(func(_ jetstream.JetStream, m *nats.Msg, _ *jetstream.PubAck) { acked(m.Data) }))
	}
	js, err := jetstream.New(conn, options...)
	send := func(messages [][]byte) error {
		for _, m := range messages {
			if _, err := js.PublishAsync(c.subject(), m, jetstream.WithStallWait(time.Minute)); err != nil {
				return err
			}
		}
		return nil
	}
	return send, func() error {
		<-js.PublishAsyncComplete()
		return *failed.Load()
	}, err
}

// Sender repeats a message every 100 ms under one id, which the stream stores once.
func (c *natsCluster) Sender() (func([]byte) error, error) {
	js, _, err := c.open(1, natsQuickFailover...)
	prefix, number := strconv.FormatInt(time.Now().UnixNano(), 36), 0
	return func(m []byte) error {
		number++
		return retry(func() error {
			ctx, cancel := context.WithTimeout(context.Background(), 100*time.Millisecond)
			defer cancel()
			_, err := js.Publish(ctx, "t", m, jetstream.WithMsgID(fmt.Sprint(prefix, "-", number)), jetstream.WithRetryAttempts(0))
			return err
		})
	}, err
}
