package peer

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

var millrace = Maker{Name: "millrace", Binary: "millrace", Ask: []string{"millrace", "version"}, New: func() Peer { return newMillrace() },
	NewCluster: func() Cluster { return &millraceCluster{millracePeer: newMillrace()} },
	Levels:     map[Level]string{Default: "written to the page cache, fsync every 25 ms or 8 MiB", Strongest: "on disk (one fdatasync shared by all waiting producers)"},
	Notes:      map[string]string{"E": "each message is acked individually; the client batches the acks that accumulate during a request"},
}

const millraceTopic = "bench"

type millracePeer struct {
	DelayedLink

	// immutable
	partitions int

	// set by Start and Prepare
	level protocol.Level
	addr  string

	mu      sync.Mutex
	clients []*client.Client
}

func newMillrace() *millracePeer {
	return &millracePeer{partitions: 1}
}

func (p *millracePeer) Start(level Level, dir string) (*Process, error) {
	p.level = protocol.LevelWritten
	if level == Strongest {
		p.level = protocol.LevelDurable
	}
	ports := filepath.Join(dir, "ports.json")
	proc, err := Launch(dir, nil, "millrace", "server", "--data-dir", filepath.Join(dir, "data"), "--listen", "127.0.0.1:0", "--listen.http", "127.0.0.1:0", "--port-file", ports)
	if err != nil {
		return nil, err
	}
	for end := time.Now().Add(time.Minute); ; time.Sleep(2 * time.Millisecond) {
		text, err := os.ReadFile(ports)
		if err == nil {
			var m struct{ Client, HTTP string }
			err = json.Unmarshal(text, &m)
			p.addr, proc.HTTP = m.Client, m.HTTP
			return proc, err
		}
		if !errors.Is(err, fs.ErrNotExist) || time.Now().After(end) {
			return proc, fmt.Errorf("not ready: %w", err)
		}
	}
}

func (p *millracePeer) open() (*client.Client, error) { return p.openAt(p.addr) }

func (p *millracePeer) openAt(addr string) (*client.Client, error) {
	options := []client.Option{client.Routing(true)}
	if p.RoundTrip() > 0 {
		options = append(options, client.Dialer(p.DialContext))
	}
	c, err := client.Open(context.Background(), addr, options...)
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		p.clients = append(p.clients, c)
	}
	return c, err
}

func (p *millracePeer) Prepare() error {
	c, err := p.open()
	if err != nil {
		return err
	}
	_, err = c.CreateTopic(context.Background(), millraceTopic, protocol.TopicSettings{
		{ID: protocol.SettingDurability, Value: uint64(p.level)}, {ID: protocol.SettingPartitions, Value: uint64(p.partitions)},
	}, false)
	return err
}

// turns assigns partitions round-robin, with a different start for each producer.
func (p *millracePeer) turns(id int) func() uint32 {
	turn := id * 7919
	return func() uint32 {
		turn++
		return uint32(turn % p.partitions)
	}
}

func (p *millracePeer) Batch(id int) (func([][]byte) error, error) {
	producer, err := p.producer()
	if err == nil && p.partitions > 1 {
		err = p.touch(producer)
	}
	partition := p.turns(id)
	var batch client.Batch
	return func(messages [][]byte) error {
		for _, m := range messages {
			if err := batch.Add(nil, m); err != nil {
				return err
			}
		}
		_, err := producer.SendBatch(context.Background(), millraceTopic, partition(), &batch)
		return err
	}, err
}

// touch sends a message to each partition, so that files and handles are open before the measurement. With 1,000
// partitions, three million messages are only 30 batches each.
func (p *millracePeer) touch(producer *client.Producer) error {
	for i := range uint32(p.partitions) {
		if err := producer.Async(client.Message{Topic: millraceTopic, Partition: client.Partition(i), Value: []byte("hello")}, nil); err != nil {
			return err
		}
	}
	return producer.Flush(context.Background())
}

func (p *millracePeer) SetPartitions(n int) { p.partitions = n }

func (p *millracePeer) Async(id int) (func([][]byte) error, error) {
	send, flush, err := p.Pipeline(id, nil)
	return func(messages [][]byte) error { return errors.Join(send(messages), flush()) }, err
}

func (p *millracePeer) Pipeline(id int, acked func([]byte)) (func([][]byte) error, func() error, error) {
	producer, err := p.producer()
	var key []byte
	serial := int64(id+1) * 1e9
	send := func(messages [][]byte) error {
		for _, m := range messages {
			if p.partitions > 1 {
				serial++
				key = strconv.AppendInt(key[:0], serial, 10)
			}
			var done func(client.Ack, error)
			if acked != nil {
				done = func(_ client.Ack, err error) {
					if err == nil { // otherwise the message counts as lost
						acked(m)
					}
				}
			}
			if err := producer.Async(client.Message{Topic: millraceTopic, Key: key, Value: m}, done); err != nil {
				return err
			}
		}
		return nil
	}
	return send, func() error { return producer.Flush(context.Background()) }, err
}

func (p *millracePeer) Send(int) (func([][]byte) error, error) {
	producer, err := p.producer()
	return func(messages [][]byte) error {
		for _, m := range messages {
			if _, err := producer.Send(context.Background(), client.Message{Topic: millraceTopic, Value: m}); err != nil {
				return err
			}
		}
		return nil
	}, err
}

func (p *millracePeer) producer() (*client.Producer, error) {
	c, err := p.open()
	if err != nil {
		return nil, err
	}
	return c.NewProducer()
}

func (p *millracePeer) Handle(ctx context.Context, clients int, see func([]byte)) error {
	var group sync.WaitGroup
	errs := make([]error, clients)
	for i := range clients {
		group.Go(func() { errs[i] = p.handle(ctx, see) })
	}
	group.Wait()
	return errors.Join(errs...)
}

func (p *millracePeer) handle(ctx context.Context, see func([]byte)) error {
	c, err := p.open()
	if err != nil {
		return err
	}
	q, err := c.Queue(millraceTopic, "work")
	if err != nil {
		return err
	}
	return q.Work(ctx, 1, func(_ context.Context, d *client.Delivery) error {
		see(d.Value)
		return nil
	})
}

func (p *millracePeer) Close() {
	p.DelayedLink.Close()
	p.mu.Lock()
	defer p.mu.Unlock()
	var closing sync.WaitGroup
	for _, c := range p.clients {
		closing.Go(func() { c.Close() })
	}
	closing.Wait()
}
