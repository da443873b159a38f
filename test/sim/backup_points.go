package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// skewClock sets the clock of the continuous backup wrong by whole hours, or corrects it.
func (w *backups) skewClock(_ context.Context, rng *rand.Rand) {
	const week = 7 * 24 * time.Hour
	skew := workload.OneOf(rng, 0, 0, time.Hour, -time.Hour, 2*week, -2*week)
	w.Note("backup", "has a clock that is wrong by %v", skew)
	w.Reach("wrong clock of a backup")
	w.skew.Store(int64(skew))
}

// followerTime is that clock. It is right after the load.
func (w *backups) followerTime() time.Time {
	if !w.Loaded() {
		return time.Now()
	}
	return time.Now().Add(time.Duration(w.skew.Load()))
}

// realTime removes the skew from a time of that clock.
func (w *backups) realTime(t time.Time) (_ time.Duration, skewed bool) {
	skew := w.Since(t).Round(time.Hour)
	return w.Since(t) - skew, skew != 0
}

func (w *backups) storedPoint(p backupstore.Point) model.StoredPoint {
	began, _ := w.realTime(p.Head.Created)
	return model.StoredPoint{Chain: p.Chain, Number: p.Number, Time: p.Head.Cut, Began: began}
}

// verifiedMetric returns the time of the verified point, as the running backup reports it.
func (w *backups) verifiedMetric() int64 {
	w.mu.Lock()
	metrics := w.metrics
	w.mu.Unlock()
	if metrics == nil {
		return 0
	}
	reply := httptest.NewRecorder()
	metrics.ServeHTTP(reply, new(http.Request))
	_, rest, _ := strings.Cut(reply.Body.String(), "\nmillrace_backup_verified_point_timestamp_seconds ")
	value, _, _ := strings.Cut(rest, "\n")
	seconds, err := strconv.ParseInt(value, 10, 64)
	w.Require(err == nil, "backup/verified", "the metric is missing")
	return seconds
}

// look verifies the store and has the model judge it. It returns the good points that lack no topic, and the damage.
func (w *backups) look(ctx context.Context) (points []backupstore.Point, damage error) {
	w.looking.Lock()
	defer w.looking.Unlock()
	verified := w.verifiedMetric()
	var good []model.StoredPoint
	found, err := backupstore.Verify(ctx, w.store.bucket, true, func(p backupstore.Point, _ int64) error {
		if len(p.Missing) > 0 {
			w.Reach("partial backup point")
		} else {
			points, good = append(points, p), append(good, w.storedPoint(p))
		}
		if p.Chain > 1 {
			w.Reach("later backup chain")
		}
		return nil
	})
	if err == nil {
		w.Report(w.points.Observe(w.Now(), good, verified))
	}
	return points, errors.Join(append(found, err)...)
}

// spoilChain changes an object of the chain with the newest good point.
func (w *backups) spoilChain(ctx context.Context, rng *rand.Rand) {
	points, _ := w.look(ctx) // there may be damage already
	if len(points) == 0 || rng.IntN(2) == 0 {
		return
	}
	chain := points[len(points)-1].Chain
	names := w.store.names(func(name string) bool { return strings.HasPrefix(name, chainPrefix(chain)) })
	name := workload.OneOf(rng, names...)
	w.looking.Lock()
	defer w.looking.Unlock()
	w.Note("backup", "its store changes %s", name)
	w.Reach("decay in a backup store")
	w.points.Spoil(chain)
	w.store.change(name)
}

// find returns the complete point that a restore selects for a time, or the newest one.
func (w *backups) find(ctx context.Context, at time.Time) (backupstore.Point, error) {
	complete := func(p backupstore.Point) bool { return len(p.Missing) == 0 }
	view, err := backupstore.Find(ctx, w.store.bucket, backupstore.Query{At: at, Usable: complete, Wanted: func(string) bool { return false }})
	if err != nil {
		return backupstore.Point{}, err
	}
	return view.Point, nil
}

// caughtUp returns nil if a restore selects a good point that was cut after since, and that is reported as verified.
func (w *backups) caughtUp(ctx context.Context, since time.Duration) error {
	points, damage := w.look(ctx)
	newest, err := w.find(ctx, time.Time{})
	if err != nil {
		return err
	}
	cut, skewed := w.realTime(newest.Head.Cut)
	switch {
	case len(points) == 0 || points[len(points)-1].ID != newest.ID:
		return fmt.Errorf("the newest point %v is not good: %w", newest, damage)
	case cut < since || skewed:
		return fmt.Errorf("the newest complete point is %v", newest)
	case w.verifiedMetric() != newest.Head.Cut.Unix():
		return fmt.Errorf("the newest point %v is not reported as verified", newest)
	}
	return nil
}

// checkChoices requires that each good point is found by its time, unless a restore reports damage.
func (w *backups) checkChoices(ctx context.Context, points []backupstore.Point) {
	for _, p := range points {
		chosen, err := w.find(ctx, p.Head.Cut)
		if !w.store.lying || !errors.As(err, new(*backupstore.Damage)) {
			w.Report(w.storedPoint(p).CheckChoice(chosen.Head.Cut, err))
		}
	}
}

// keptChains returns the markers of the chains whose history the source no longer continues.
func (w *backups) keptChains() []string {
	return w.store.names(func(name string) bool { return strings.HasSuffix(name, "/millrace-kept") })
}
