package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/broker/backupstore"
	"github.com/millrace-mq/millrace/internal/sim/model"
	"github.com/millrace-mq/millrace/internal/sim/workload"
)

// Backups returns the workload that runs the backup commands during the faults, and restores what they have stored. It
// needs the nodes' disks, so it runs only in the simulation.
func Backups() workload.Kind {
	return workload.Kind{Name: "backup", Percent: 20, New: func(e *workload.Env) workload.Workload { return &backups{Env: e} }}
}

// backups is the commands, and the clients whose data is compared with what is restored.
type backups struct {
	*workload.Env
	cluster      *simCluster
	admin        *workload.Process
	producer     *client.Producer
	store        *bucket
	passwordFile string
	stopFollower func()

	mu       sync.Mutex // guards what follows
	original model.Original
	archives []restorable
	restores []topicRestore
}

// restorable is an archive, or a point of the store.
type restorable struct {
	archive []byte
	point   string
	round   model.Look
}

// source returns the arguments that select it.
func (r restorable) source() []string {
	if r.archive != nil {
		return []string{"-"}
	}
	return []string{storeURL, "--at", r.point}
}

// String names it in the history.
func (r restorable) String() string {
	if r.archive != nil {
		return "the archive"
	}
	return "point " + r.point
}

// topicRestore is a run of topics restore.
type topicRestore struct {
	from      restorable
	as        string
	succeeded bool
}

// Start implements workload.Workload.
func (w *backups) Start(ctx context.Context) (err error) {
	if w.Auth {
		w.passwordFile = filepath.Join(w.cluster.run.t.TempDir(), "password")
		if err := os.WriteFile(w.passwordFile, []byte(workload.AdminPassword), 0o600); err != nil {
			return err
		}
	}
	w.store = &bucket{env: w.Env, rng: w.Rand("backup store"), objects: map[string]object{}, flaky: w.On("backup.store_errors", 30)}
	w.store.latency = workload.Pick(w.Choices, "backup.store_latency", 60, 0, 20*time.Millisecond, 400*time.Millisecond)
	if err := w.startClients(ctx); err != nil {
		return err
	}
	w.startFollower()
	if w.On("backup.archives", 60) {
		w.Repeat("backup archives", 4*time.Second, func(ctx context.Context, _ *rand.Rand) {
			_ = w.makeArchive(ctx) // it may fail during faults
		})
	}
	if w.On("backup.topic_restores", 40) {
		w.Repeat("backup restores", 5*time.Second, func(ctx context.Context, rng *rand.Rand) {
			ctx, kill := context.WithTimeout(ctx, workload.OneOf(rng, 60*time.Millisecond, 300*time.Millisecond, time.Minute, time.Minute))
			defer kill()
			w.mu.Lock()
			archives := w.archives
			w.mu.Unlock()
			if len(archives) > 0 {
				_ = w.restoreTopic(ctx, workload.OneOf(rng, archives...)) // it may fail during faults
			} else if _, last, err := backupstore.Span(ctx, w.store); err == nil && last.Chain > 0 {
				_ = w.restoreTopic(ctx, w.restorableOf(last)) // the same
			}
		})
	}
	return nil
}

// startFollower runs a continuous backup, and starts it again whenever it ends.
func (w *backups) startFollower() {
	args := []string{"--follow", storeURL, "--every", workload.Pick(w.Choices, "backup.every", 40, "2s", "700ms")}
	if w.On("backup.new_chains", 40) {
		args = append(args, "--full-every", "6s")
		// Pruning during a restore is reported as damage, so the two are not combined.
		if !w.Drawn("backup.topic_restores", 40) && w.On("backup.prune", 50) {
			args = append(args, "--keep", "8s")
		}
	}
	stopped, stop := context.WithCancel(context.Background())
	ended := make(chan struct{})
	w.stopFollower = func() {
		stop()
		<-ended
	}
	w.Go(func(ctx context.Context) {
		defer close(ended)
		defer context.AfterFunc(ctx, stop)()
		for rng := w.Rand("backup kills"); workload.Sleep(stopped, 300*time.Millisecond); {
			life := model.Never
			if w.On("backup.kills", 40) && w.Loaded() {
				life = workload.Between(rng, 0, workload.OneOf(rng, 100*time.Millisecond, 6*time.Second, 6*time.Second))
			}
			alive, kill := context.WithTimeout(stopped, life)
			_, _ = w.backUp(alive, args...) // a supervisor starts it again
			kill()
		}
	})
}

func (w *backups) makeArchive(ctx context.Context) error {
	began := w.Now()
	archive, err := w.backUp(ctx, "-")
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.archives = append(w.archives, restorable{archive: archive, round: model.Look{Since: began, At: w.Now()}})
	return nil
}

func (w *backups) restorableOf(p backupstore.Point) restorable {
	return restorable{point: p.ID.String(), round: model.Look{Since: w.Since(p.Head.Created), At: w.store.storedAt(p.ID)}}
}

// restoreTopic restores the jobs into the running brokers, under a new name.
func (w *backups) restoreTopic(ctx context.Context, from restorable) error {
	as := fmt.Sprint("backup.copy-", len(w.restores))
	err := w.execute(ctx, &command{args: append([]string{"topics", "restore", backupTopic, "--as", as}, from.source()...), stdin: from.archive})
	w.restores = append(w.restores, topicRestore{from, as, err == nil})
	return err
}

// Drain implements workload.Workload. The continuous backup must catch up.
func (w *backups) Drain(ctx context.Context) error {
	defer w.stopFollower()
	last := w.publish(ctx, w.Rand("last backup job")) // an idle round stores nothing
	return workload.Eventually(ctx, func() error {
		_, newest, err := backupstore.Span(ctx, w.store)
		if err == nil && (len(newest.Missing) > 0 || w.Since(newest.Head.Cut) < last.Start || newest.Chain == 0) {
			err = fmt.Errorf("the newest point is %v, and lacks %q", newest, newest.Missing)
		}
		return err
	})
}

// Check implements workload.Workload.
func (w *backups) Check(ctx context.Context) error {
	workload.Sleep(ctx, longestDelay+2*time.Second) // the short delays have ended, also by a clock that was ahead
	if err := workload.Eventually(ctx, func() error { return w.locateJobs(ctx) }); err != nil {
		return err
	}
	points, err := w.completePoints(ctx)
	if err != nil {
		return err
	}
	rng := w.Rand("backup samples")
	samples := []restorable{workload.OneOf(rng, points...), workload.OneOf(rng, points...)}
	if w.On("backup.archives", 60) {
		if err := workload.Eventually(ctx, func() error { return w.makeArchive(ctx) }); err != nil {
			return err
		}
		samples = append(samples, workload.OneOf(rng, w.archives...))
	}
	for _, from := range samples {
		if err := w.checkNewBroker(ctx, from); err != nil {
			return fmt.Errorf("%v: %w", from, err)
		}
	}
	if w.Hold == "" && w.On("backup.topic_restores", 40) {
		if err := workload.Eventually(ctx, func() error { return w.restoreTopic(ctx, points[len(points)-1]) }); err != nil {
			return err
		}
	}
	for _, r := range w.restores {
		if err := w.checkRestoredTopic(ctx, r); err != nil {
			return fmt.Errorf("%s: %w", r.as, err)
		}
	}
	return w.deleteTopic(ctx, backupTopic)
}

// completePoints verifies the store, and returns the points that lack no topic.
func (w *backups) completePoints(ctx context.Context) (points []restorable, err error) {
	damage, err := backupstore.Verify(ctx, w.store, true, func(p backupstore.Point, _ int64) error {
		if len(p.Missing) > 0 {
			w.Reach("partial backup point")
		} else {
			points = append(points, w.restorableOf(p))
		}
		if p.Chain > 1 {
			w.Reach("later backup chain")
		}
		return nil
	})
	if len(points) == 0 {
		damage = append(damage, errors.New("the store has no complete point"))
	}
	return points, errors.Join(err, errors.Join(damage...))
}
