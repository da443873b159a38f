package peer

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

const millraceTopic = "bench"

type millraceCluster struct {
	size    int // 0 = three nodes
	nodes   Nodes
	clients []string
	admin   *client.Client
	opened  []*client.Client // closed by Stop
}

func (c *millraceCluster) Nodes() *Nodes { return &c.nodes }

func (c *millraceCluster) Start(dir string) error {
	clients, peers, err := c.nodes.prepare(dir, cmp.Or(c.size, 3))
	if err != nil {
		return err
	}
	c.clients = clients
	if out, err := exec.Command(Program("millrace"), "cluster", "init", "--data-dir", filepath.Join(c.nodes.dirs[0], "data")).CombinedOutput(); err != nil {
		return fmt.Errorf("cluster init: %w: %s", err, out)
	}
	for i := range clients {
		c.nodes.commands[i] = []string{"millrace", "server", "--data-dir", "data", "--listen", clients[i], "--http", "off",
			"--peer", peers[i], "--cluster.advertise_peer", peers[i], "--join", peers[0]}
		if err := errors.Join(c.nodes.Start(i), listening(clients[i], time.Minute)); err != nil {
			return err
		}
	}
	if c.admin, err = c.open(c.clients...); err != nil {
		return err
	}
	_, err = c.admin.CreateTopic(context.Background(), millraceTopic, protocol.TopicSettings{
		{ID: protocol.SettingDurability, Value: uint64(protocol.LevelQuorum)}, {ID: protocol.SettingPartitions, Value: 1},
	}, false)
	return err
}

func (c *millraceCluster) open(addrs ...string) (*client.Client, error) {
	opened, err := client.Open(context.Background(), strings.Join(addrs, ","), client.Routing(true))
	if err == nil {
		c.opened = append(c.opened, opened)
	}
	return opened, err
}

func (c *millraceCluster) Stop() {
	for _, opened := range c.opened {
		opened.Close()
	}
	c.nodes.stop()
}

func (c *millraceCluster) Leader() (int, error) {
	ctx, cancel := context.WithTimeout(context.Background(), 10*time.Second)
	defer cancel()
	all, err := adminwire.AskStatus(ctx, raw.Of(c.admin), "")
	if err != nil {
		return 0, err
	}
	s, err := adminwire.AskStatus(ctx, raw.Of(c.admin), millraceTopic)
	if err != nil {
		return 0, err
	}
	if len(s.Partitions) == 0 {
		return 0, fmt.Errorf("the partition is missing: %+v", s)
	}
	leader := slices.Index(c.clients, s.Partitions[0].Leader)
	if leader < 0 || len(all.Partitions) > 0 || slices.ContainsFunc(all.Metadata.Replicas, func(r adminwire.Replica) bool { return !r.State.Current() }) {
		return 0, fmt.Errorf("not in sync: %+v", all)
	}
	return leader, nil
}

func (c *millraceCluster) Transfer() error {
	leader, err := AwaitLeader(c)
	if err != nil {
		return err
	}
	return raw.Of(c.admin).Ask(context.Background(), protocol.OpClusterTransfer, millraceTopic, &adminwire.Transfer{To: c.clients[(leader+1)%3]}, nil)
}

func (c *millraceCluster) Sender() (func([]byte) error, error) {
	cl, err := c.open(c.clients...)
	if err != nil {
		return nil, err
	}
	p, err := cl.NewProducer()
	return func(m []byte) error {
		_, err := p.Send(context.Background(), client.Message{Topic: millraceTopic, Value: m})
		return err
	}, err
}
