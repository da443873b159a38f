package peer

import (
	"context"
	"errors"
	"strconv"
	"sync"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"
)

var redisStreams = Maker{Name: "redis", Binary: "redis-server", Ask: []string{"redis-server", "--version"}, New: func() Peer { return &redisPeer{} },
	Levels: map[Level]string{Default: "in memory and the append-only file, fsync every second", Strongest: "on disk (appendfsync always, one fsync per event loop iteration)"},
	Notes:  map[string]string{"E": "an XACK for each message, 100 in a pipeline"},
}

type redisPeer struct {
	connections
	addr string
}

func (p *redisPeer) Start(level Level, dir string) (*Process, error) {
	sync := "everysec"
	if level == Strongest {
		sync = "always"
	}
	addr, port, err := freePort()
	if err != nil {
		return nil, err
	}
	p.addr = addr
	proc, err := Launch(dir, nil, "redis-server", "--bind", "127.0.0.1", "--port", strconv.Itoa(port), "--dir", dir,
		"--appendonly", "yes", "--appendfsync", sync, "--save", "", "--auto-aof-rewrite-percentage", "0")
	if err != nil {
		return nil, err
	}
	return proc, listening(p.addr, 10*time.Second)
}

func (p *redisPeer) Prepare() error { return nil }

func (p *redisPeer) open() *redis.Client {
	c := redis.NewClient(&redis.Options{Addr: p.addr, Dialer: p.DialContext, PoolSize: 1, ReadTimeout: time.Minute, DisableIdentity: true})
	p.keep(c)
	return c
}

func (p *redisPeer) Batch(int) (func([][]byte) error, error) {
	c, ctx := p.open(), context.Background()
	return func(messages [][]byte) error {
		pipe := c.Pipeline()
		for _, m := range messages {
			pipe.XAdd(ctx, &redis.XAddArgs{Stream: "t", Values: []any{"d", m}})
		}
		_, err := pipe.Exec(ctx)
		return err
	}, c.Ping(ctx).Err()
}

func (p *redisPeer) Handle(ctx context.Context, clients int, see func([]byte)) error {
	return p.share(clients, see, func(int64) bool { return ctx.Err() == nil })
}

// share runs the workers of one consumer group while more is true.
func (p *redisPeer) share(workers int, see func([]byte), more func(acked int64) bool) error {
	ctx := context.Background()
	if err := p.open().XGroupCreateMkStream(ctx, "t", "g", "0").Err(); err != nil && !redis.HasErrorPrefix(err, "BUSYGROUP") {
		return err
	}
	var acked atomic.Int64
	var group sync.WaitGroup
	errs := make([]error, workers)
	for i := range workers {
		c := p.open()
		group.Go(func() {
			for errs[i] == nil && more(acked.Load()) {
				var done int
				done, errs[i] = redisShare(ctx, c, string(rune('a'+i)), see)
				acked.Add(int64(done))
			}
		})
	}
	group.Wait()
	return errors.Join(errs...)
}

// redisShare takes up to 100 messages and acks each.
func redisShare(ctx context.Context, c *redis.Client, consumer string, see func([]byte)) (int, error) {
	answer, err := c.XReadGroup(ctx, &redis.XReadGroupArgs{Group: "g", Consumer: consumer, Streams: []string{"t", ">"}, Count: 100, Block: 2 * time.Millisecond}).Result()
	if errors.Is(err, redis.Nil) {
		return 0, nil
	}
	if err != nil {
		return 0, err
	}
	pipe := c.Pipeline()
	for _, m := range answer[0].Messages {
		see([]byte(m.Values["d"].(string)))
		pipe.XAck(ctx, "t", "g", m.ID)
	}
	_, err = pipe.Exec(ctx)
	return len(answer[0].Messages), err
}
