package peer

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

type natsCluster struct {
	nodes   Nodes
	servers string // their addresses, separated by commas
	js      jetstream.JetStream
	opened  []*nats.Conn // closed by Stop
}

func (c *natsCluster) Nodes() *Nodes { return &c.nodes }

func (c *natsCluster) Start(dir string) error {
	clients, routes, err := c.nodes.prepare(dir, 3)
	if err != nil {
		return err
	}
	c.servers = strings.Join(clients, ",")
	for i := range clients {
		text := fmt.Sprintf("server_name: \"%d\"\nlisten: %q\njetstream { store_dir: %q, sync_interval: always, max_file_store: 40GB }\n"+
			"cluster { name: peers, listen: %q, routes: [\"nats://%s\"] }\n",
			i, clients[i], c.nodes.dirs[i], routes[i], strings.Join(routes, `", "nats://`))
		if err := os.WriteFile(filepath.Join(c.nodes.dirs[i], "nats.conf"), []byte(text), 0o600); err != nil {
			return err
		}
		c.nodes.commands[i] = []string{"nats-server", "-c", "nats.conf"}
		if err := errors.Join(c.nodes.Start(i), listening(clients[i], time.Minute)); err != nil {
			return err
		}
	}
	if c.js, err = c.open(); err != nil {
		return err
	}
	return retry(c.createStream)
}

func (c *natsCluster) open() (jetstream.JetStream, error) {
	conn, err := nats.Connect(c.servers, natsQuickFailover...)
	if err != nil {
		return nil, err
	}
	c.opened = append(c.opened, conn)
	return jetstream.New(conn)
}

func (c *natsCluster) createStream() error {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_, err := c.js.CreateStream(ctx, jetstream.StreamConfig{Name: "T", Subjects: []string{"t"}, Storage: jetstream.FileStorage, Replicas: 3})
	return err
}

// natsQuickFailover keeps the client's own timers out of the publish gap. By default it takes minutes to notice a
// frozen server.
var natsQuickFailover = []nats.Option{nats.PingInterval(250 * time.Millisecond), nats.ReconnectWait(10 * time.Millisecond),
	nats.Timeout(250 * time.Millisecond), nats.MaxReconnects(-1)}

func (c *natsCluster) Stop() {
	for _, conn := range c.opened {
		conn.Close()
	}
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
	_, err := c.js.Conn().Request("$JS.API.STREAM.LEADER.STEPDOWN.T", nil, 10*time.Second)
	return err
}

// Sender repeats a message every 100 ms under one id, which the stream stores once.
func (c *natsCluster) Sender() (func([]byte) error, error) {
	js, err := c.open()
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
