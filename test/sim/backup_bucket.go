package sim

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// bucket is a store in memory that never fails. Commands reach it through a bucketService.
type bucket struct {
	env *workload.Env

	mu      sync.Mutex
	objects map[string]object
}

type object struct {
	data   []byte
	stored time.Duration
}

// Create implements backupstore.Store.
func (b *bucket) Create(_ context.Context, name string, data []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, taken := b.objects[name]; taken {
		return fs.ErrExist
	}
	b.objects[name] = object{bytes.Clone(data), b.env.Now()}
	return nil
}

// Read implements backupstore.Store.
func (b *bucket) Read(_ context.Context, name string, pos int64, p []byte) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	o, exists := b.objects[name]
	switch {
	case !exists:
		return fs.ErrNotExist
	case pos+int64(len(p)) > int64(len(o.data)):
		return io.ErrUnexpectedEOF
	}
	copy(p, o.data[pos:])
	return nil
}

// List implements backupstore.Store.
func (b *bucket) List(_ context.Context, prefix string, each func(name string, size int64)) error {
	b.mu.Lock()
	objects := maps.Clone(b.objects)
	b.mu.Unlock()
	for name, o := range objects {
		if strings.HasPrefix(name, prefix) {
			each(name, int64(len(o.data)))
		}
	}
	return nil
}

// Delete implements backupstore.Store.
func (b *bucket) Delete(_ context.Context, name string) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	delete(b.objects, name)
	return nil
}

func chainPrefix(chain int) string { return fmt.Sprintf("chain-%08d/", chain) }

// storedAt returns when the record of a point was stored.
func (b *bucket) storedAt(id backupstore.ID) time.Duration {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.objects[fmt.Sprintf("%s%09d.record", chainPrefix(id.Chain), id.Number)].stored
}

// names returns the sorted names that match.
func (b *bucket) names(match func(name string) bool) []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	return slices.DeleteFunc(slices.Sorted(maps.Keys(b.objects)), func(name string) bool { return !match(name) })
}

// change alters the last byte of an object.
func (b *bucket) change(name string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if data := b.objects[name].data; len(data) > 0 {
		data[len(data)-1]++
	}
}

// bucketService serves a bucket. It can be slow and, during the load, fail, throttle and lie.
type bucketService struct {
	*bucket
	latency                 time.Duration // of the slowest write
	flaky, throttles, lying bool

	dice sync.Mutex
	rng  *rand.Rand
}

var errStore = errors.New("the store has failed")

// strikes reports whether a fault that is enabled hits this request, which it does once in n.
func (s *bucketService) strikes(enabled bool, n int, path string) bool {
	s.dice.Lock()
	defer s.dice.Unlock()
	if !enabled || !s.env.Loaded() || s.rng.IntN(n) > 0 {
		return false
	}
	s.env.Reach(path)
	return true
}

// admit returns the error of a request that does not reach the bucket.
func (s *bucketService) admit(ctx context.Context) error {
	busy := s.env.Now()%(5*time.Second) > 3500*time.Millisecond
	switch {
	case ctx.Err() != nil:
		return ctx.Err()
	case s.strikes(s.throttles && busy, 1, "throttled backup store"):
		return backupstore.Throttled(errStore)
	case s.strikes(s.flaky, 15, "failed request to a backup store"):
		return backupstore.Temporary(errStore)
	}
	return nil
}

// Create implements backupstore.Store.
func (s *bucketService) Create(ctx context.Context, name string, data []byte) error {
	s.dice.Lock()
	delay := workload.Between(s.rng, 0, s.latency)
	s.dice.Unlock()
	workload.Sleep(ctx, delay)
	if err := s.admit(ctx); err != nil {
		return err
	}
	if s.strikes(s.flaky, 12, "refused write to a backup store") {
		return errStore
	}
	if err := s.bucket.Create(ctx, name, data); err != nil {
		return err
	}
	switch {
	case s.strikes(s.lying, 25, "write that a backup store drops"):
		return s.bucket.Delete(ctx, name)
	case s.strikes(s.lying, 25, "write that a backup store changes"):
		s.change(name)
	case s.strikes(s.flaky, 12, "lost reply of a backup store"):
		return errStore
	}
	return nil
}

// Read implements backupstore.Store.
func (s *bucketService) Read(ctx context.Context, name string, pos int64, p []byte) error {
	if err := s.admit(ctx); err != nil {
		return err
	}
	err := s.bucket.Read(ctx, name, pos, p)
	if err == nil && s.strikes(s.lying, 40, "wrong reply of a backup store") {
		p[len(p)-1]++
	}
	return err
}

// List implements backupstore.Store.
func (s *bucketService) List(ctx context.Context, prefix string, each func(name string, size int64)) error {
	if err := s.admit(ctx); err != nil {
		return err
	}
	return s.bucket.List(ctx, prefix, each)
}

// Delete implements backupstore.Store.
func (s *bucketService) Delete(ctx context.Context, name string) error {
	if err := s.admit(ctx); err != nil {
		return err
	}
	s.env.Reach("pruned backup chain")
	return s.bucket.Delete(ctx, name)
}
