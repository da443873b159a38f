package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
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
	store        *bucketService
	followArgs   []string
	skew         atomic.Int64 // of the continuous backup's clock, in ns
	passwordFile string
	stopFollower func()

	looking sync.Mutex // guards points
	points  *model.BackupStore

	mu          sync.Mutex // guards what follows
	original    model.Original
	backupFiles []restorable
	restores    []topicRestore
	metrics     http.Handler // of the last continuous backup
	clone       vfs.FS       // of a standalone broker; nil = there is none
}

// restorable is a backup file, or a point of the store.
type restorable struct {
	backupFile []byte
	point      string
	round      model.Look
	// blurred means that it was cut by a clock that its standalone broker did not share, so the logs end at different moments.
	blurred bool
}

// source returns the arguments that select it.
func (r restorable) source() []string {
	if r.backupFile != nil {
		return []string{"-"}
	}
	return []string{storeURL, "--at", r.point}
}

// String names it in the history.
func (r restorable) String() string {
	if r.backupFile != nil {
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
	w.store = &bucketService{bucket: &bucket{env: w.Env, objects: map[string]object{}}, rng: w.Rand("backup store")}
	w.store.flaky, w.store.throttles, w.store.lying = w.On("backup.store_errors", 30), w.On("backup.store_throttles", 30), w.On("backup.store_lies", 30)
	w.store.latency = workload.Pick(w.Choices, "backup.store_latency", 60, 0, 20*time.Millisecond, 400*time.Millisecond)
	if err := w.startClients(ctx); err != nil {
		return err
	}
	w.startFollower()
	w.Repeat("backup looks", 1500*time.Millisecond, func(ctx context.Context, _ *rand.Rand) {
		_, _ = w.look(ctx) // the damage is judged at the end
	})
	if w.store.lying && w.On("backup.store_decays", 40) {
		w.Repeat("backup decay", 6*time.Second, w.spoilChain)
	}
	skewed := w.On("backup.clock", 40)
	if skewed {
		w.skewClock(ctx, w.Rand("first backup clock"))
		w.Repeat("backup clock", 4*time.Second, w.skewClock)
	}
	// A backup survives one wrong input. With a wrong clock or a store that lies, it can seem to have stopped.
	if !w.store.lying && !(skewed && w.Standalone) && w.On("backup.clone", 50) {
		w.Go(w.runClone)
	}
	if w.On("backup.archives", 60) {
		w.Repeat("backup archives", 4*time.Second, func(ctx context.Context, _ *rand.Rand) {
			_ = w.makeBackupFile(ctx) // it may fail during faults
		})
	}
	if w.On("backup.topic_restores", 40) {
		w.Repeat("backup restores", 5*time.Second, func(ctx context.Context, rng *rand.Rand) {
			ctx, kill := context.WithTimeout(ctx, workload.OneOf(rng, 60*time.Millisecond, 300*time.Millisecond, time.Minute, time.Minute))
			defer kill()
			w.mu.Lock()
			backupFiles := w.backupFiles
			w.mu.Unlock()
			if len(backupFiles) > 0 {
				_ = w.restoreTopic(ctx, workload.OneOf(rng, backupFiles...)) // it may fail during faults
			} else if points, _ := w.look(ctx); len(points) > 0 {
				_ = w.restoreTopic(ctx, w.restorableOf(workload.OneOf(rng, points...))) // the same, and it may be pruned
			}
		})
	}
	return nil
}

// startFollower runs a continuous backup, and starts it again whenever it ends.
func (w *backups) startFollower() {
	args := []string{"--follow", storeURL, "--every", workload.Pick(w.Choices, "backup.every", 40, "2s", "700ms")}
	keep := 7 * 24 * time.Hour
	if w.On("backup.new_chains", 50) {
		args = append(args, "--full-every", "4s")
		keep = workload.Pick(w.Choices, "backup.prune", 70, keep, 3*time.Second, 8*time.Second)
	}
	args = append(args, "--keep", keep.String())
	if w.store.lying || w.On("backup.verify_often", 30) {
		args = append(args, "--verify-every", "2s")
	}
	w.followArgs, w.points = args, model.NewBackupStore(keep)
	monitor := func(metrics http.Handler) {
		w.mu.Lock()
		defer w.mu.Unlock()
		w.metrics = metrics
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
			_, _ = w.backUp(backupstore.WithMonitor(alive, monitor), w.followerTime, args...) // a supervisor starts it again
			kill()
		}
	})
}

func (w *backups) makeBackupFile(ctx context.Context) error {
	began := w.Now()
	backupFile, err := w.backUp(ctx, time.Now, "-")
	if err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.backupFiles = append(w.backupFiles, restorable{backupFile: backupFile, round: model.Look{Since: began, At: w.Now()}})
	return nil
}

func (w *backups) restorableOf(p backupstore.Point) restorable {
	_, skewed := w.realTime(p.Head.Cut)
	round := model.Look{Since: w.storedPoint(p).Began, At: w.store.storedAt(p.ID)}
	return restorable{point: p.ID.String(), round: round, blurred: skewed && w.Standalone}
}

// restoreTopic restores the jobs into the running brokers, under a new name.
func (w *backups) restoreTopic(ctx context.Context, from restorable) error {
	as := fmt.Sprint("backup.copy-", len(w.restores))
	err := w.execute(ctx, &command{args: append([]string{"topics", "restore", backupTopic, "--as", as, "--allow-expiry"}, from.source()...), stdin: from.backupFile})
	w.restores = append(w.restores, topicRestore{from, as, err == nil})
	return err
}

// Drain implements workload.Workload. The continuous backup must catch up.
func (w *backups) Drain(ctx context.Context) error {
	defer w.stopFollower()
	last := w.publish(ctx, w.Rand("last backup job")) // an idle round stores nothing
	return workload.Eventually(ctx, func() error { return w.caughtUp(ctx, last.Start) })
}

// Check implements workload.Workload.
func (w *backups) Check(ctx context.Context) error {
	workload.Sleep(ctx, longestDelay+2*time.Second) // the short delays have ended, also by a clock that was ahead
	if err := workload.Eventually(ctx, func() error { return w.locateJobs(ctx) }); err != nil {
		return err
	}
	points, damage := w.look(ctx)
	if len(points) == 0 || damage != nil && !w.store.lying {
		return errors.Join(fmt.Errorf("the store has %d good points", len(points)), damage)
	}
	newest := points[len(points)-1]
	w.checkChoices(ctx, points)
	w.Require(len(w.keptChains()) == 0, "backup/history", "the history has not changed, but the store has %q", w.keptChains())
	rng := w.Rand("backup samples")
	samples := []restorable{w.restorableOf(newest), w.restorableOf(workload.OneOf(rng, points...))}
	if w.On("backup.archives", 60) {
		if err := workload.Eventually(ctx, func() error { return w.makeBackupFile(ctx) }); err != nil {
			return err
		}
		samples = append(samples, workload.OneOf(rng, w.backupFiles...))
	}
	for _, from := range samples {
		if err := w.checkNewBroker(ctx, from); err != nil {
			return fmt.Errorf("%v: %w", from, err)
		}
	}
	if w.Hold == "" && w.On("backup.topic_restores", 40) {
		if err := workload.Eventually(ctx, func() error { return w.restoreTopic(ctx, w.restorableOf(newest)) }); err != nil {
			return err
		}
	}
	for _, r := range w.restores {
		if err := w.checkRestoredTopic(ctx, r); err != nil {
			return fmt.Errorf("%s: %w", r.as, err)
		}
	}
	if w.clone != nil {
		if err := w.checkTakeover(ctx, newest); err != nil {
			return err
		}
	}
	return w.deleteTopic(ctx, backupTopic)
}

func (w *backups) useCluster(c *simCluster) { w.cluster = c }
