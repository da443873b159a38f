package workload

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
)

const (
	// segmentBytes is the smallest size of a segment.
	segmentBytes = 64 << 10
	// longestValue makes a few dozen messages fill a segment.
	longestValue = 3000
	// longestLargeValue makes the messages of a second fill several segments.
	longestLargeValue = 20 << 10
)

// cleanup is a topic that removes messages by compaction, retention and trims, while it is written and consumed.
type cleanup struct {
	numberedTopic
	history  model.Cleanup
	producer *client.Producer
	scanner  *Process
	thinning bool // snoozed messages hold back a short retention

	lastChange *removalChange // the last confirmed one; nil = none

	abandoned time.Duration // the disconnect_timeout of the queue that has no worker; 0 = there is none
	created   time.Duration // before that queue was created
}

func newCleanup(e *Env) Workload { return &cleanup{numberedTopic: numberedTopic{Env: e}} }

// Start implements Workload.
func (w *cleanup) Start(ctx context.Context) (err error) {
	if err := w.open(ctx, "states"); err != nil {
		return err
	}
	w.chooseSettings()
	if err := w.settings.CreateTopic(ctx, w.admin); err != nil {
		return err
	}
	if err := w.startQueues(ctx); err != nil {
		return err
	}
	if w.scanner, err = w.Connect(ctx, "scanner"); err != nil {
		return err
	}
	w.scanner.mayStall()
	fromFollowers := w.On("cleanup.from_follower", 40)
	w.operate("cleanup.scans", 100, 700*time.Millisecond, func(ctx context.Context, rng *rand.Rand) {
		scan := &model.Scan{Partition: w.anyPartition(rng), Archive: w.history.Archive && rng.IntN(3) == 0}
		_ = w.scan(ctx, scan, fromFollowers && rng.IntN(2) == 0) // the history has what it got
	})
	w.operate("cleanup.trims", 25, 3*time.Second, w.trim)
	w.startChanges()
	if w.history.Compacts || w.changesSettings() {
		w.operate("cleanup.compactions", 50, 2*time.Second, func(ctx context.Context, rng *rand.Rand) {
			items, err := w.admin.CompactTopic(ctx, w.topic, w.anyPartition(rng))
			w.Note(w.admin.Name, "compacts: %+v, error %v", items, err)
		})
	}
	if w.On("cleanup.watcher", 15) {
		if err := w.startWatcher(ctx); err != nil {
			return err
		}
	}
	return w.startProducer(ctx)
}

func (w *cleanup) chooseSettings() {
	s := w.settings
	s.Set("segment_bytes", "64KiB")
	if w.hasLargeValues() && w.On("cleanup.large_segments", 30) { // only those are written back while they grow
		s.Set("segment_bytes", "1MiB")
	}
	s.Maybe("partitions", 40, "2")
	s.Maybe("segment_age", 50)
	if w.thinning = w.On("cleanup.thinning", 20); w.thinning {
		s.Set("retention", "2s")
	} else {
		s.Maybe("cleanup", 60)
		s.Maybe("retention", 70)
	}
	policy := protocol.Cleanup(s.Get("cleanup"))
	s.Maybe("retention_bytes", 35)
	s.Maybe("retention_policy", 30)
	if policy != protocol.CleanupDelete {
		s.Maybe("delete_retention", 70)
		s.Maybe("min_dirty", 70)
	}
	if policy != protocol.CleanupDelete {
		s.Maybe("min_compaction_lag", 35)
		s.Maybe("max_compaction_lag", 35)
	}
	if !w.thinning && s.Maybe("archive", 40) {
		if policy != protocol.CleanupDelete || s.Duration("retention") < time.Minute { // it must exceed retention
			s.Maybe("archive_retention", 30)
		}
		s.Maybe("archive_bytes", 30)
	}
	w.history.Standalone = w.Standalone
	w.history.CleanupSettings = withRemovals(model.CleanupSettings{
		Retention:        s.Duration("retention"),
		SegmentBytes:     s.Get("segment_bytes"),
		Interest:         s.IsOn("retention_policy"),
		DeleteRetention:  s.Duration("delete_retention"),
		MinLag:           s.Duration("min_compaction_lag"),
		Archive:          s.IsOn("archive"),
		ArchiveRetention: s.Duration("archive_retention"),
		ArchiveBytes:     s.Get("archive_bytes"),
	}, s)
}

func (w *cleanup) hasLargeValues() bool { return w.On("cleanup.large_values", 10) }

func (w *cleanup) anyPartition(rng *rand.Rand) uint32 {
	return uint32(rng.IntN(w.settings.Get("partitions")))
}

func (w *cleanup) startProducer(ctx context.Context) error {
	process, err := w.Connect(ctx, "sensor")
	if err != nil {
		return err
	}
	if w.producer, err = process.NewProducer(client.DeliveryTimeout(2*time.Minute), client.BatchBytes(segmentBytes/2)); err != nil {
		return err
	}
	history := &model.Producer{Label: process.Name}
	keys := Pick(w.Choices, "cleanup.keys", 50, 10, 3, 60)
	delays := w.On("cleanup.delays", 40)
	longest := longestValue
	if w.hasLargeValues() {
		longest = longestLargeValue
	}
	w.Repeat("cleanup producer", 120*time.Millisecond, func(_ context.Context, rng *rand.Rand) {
		for n := OneOf(rng, 1, 1, 2, 5); n > 0 && !w.isFull(); n-- {
			m := client.Message{Key: fmt.Append(nil, "k", rng.IntN(keys)), Value: randomValue(rng, rng.IntN(longest))}
			switch choice := rng.IntN(30); {
			case choice < 4:
				m.Value = nil
			case choice == 4:
				m.Key = nil
			case choice == 5 && delays:
				m = client.Message{Value: []byte("delayed"), DeliverAt: time.Now().Add(Between(rng, time.Second, 14*time.Second))}
			}
			s := w.number(history, &m)
			w.publish(w.producer, s, m)
		}
	})
	return nil
}

// scan reads a partition up to its present end, and records what it got, even if it fails.
func (w *cleanup) scan(ctx context.Context, scan *model.Scan, fromFollower bool) error {
	ends, err := w.scanner.Offsets(ctx, w.topic, protocol.End, scan.Partition)
	if err == nil && ends[0].Status != protocol.OK {
		err = ends[0].Status
	}
	if err != nil {
		return err
	}
	end := ends[0].End
	scan.LogStart = ends[0].Start
	info, err := w.scanner.DescribeTopic(ctx, w.topic)
	if err != nil {
		return err
	}
	scan.StoredFrom = &info.Partitions[scan.Partition].Start
	w.reachIf(*scan.StoredFrom < scan.LogStart && !scan.Archive, "scan of a thinned log")
	if ends[0].Start == end && !scan.Archive { // an end before the start is out of range
		scan.Call, scan.Until = model.Call{Start: w.Now(), End: w.Now(), Outcome: model.Done}, end
	} else {
		err = w.read(ctx, scan, end, fromFollower)
	}
	w.Note("scanner", "finds in partition %d before %d, archive %v, follower %v: %s, error %v", scan.Partition, scan.Until, scan.Archive, fromFollower, offsetRanges(scan.Entries), err)
	if len(scan.Entries) > 0 {
		first, last := scan.Entries[0].Offset, scan.Entries[len(scan.Entries)-1].Offset
		w.reachIf(first > 0, "scan of a log without its start")
		gaps := last-first >= uint64(len(scan.Entries))
		w.reachIf(gaps, "scan of a log with gaps")
		w.reachIf(scan.Archive && first < ends[0].Start, "scan of an archive")
	}
	w.locked(func() { w.history.Scans = append(w.history.Scans, scan) })
	return err
}

func (w *cleanup) read(ctx context.Context, scan *model.Scan, end uint64, fromFollower bool) (err error) {
	options := []client.ReadOption{client.OfPartition(scan.Partition), client.Until(protocol.At(end))}
	if scan.Archive {
		options = append(options, client.IncludeDeleted())
	}
	if fromFollower {
		options = append(options, client.FromFollower())
	}
	scan.Call, err = w.Call(func() error {
		for r, err := range w.scanner.Read(ctx, w.topic, options...) {
			if err != nil {
				return err
			}
			scan.Entries, scan.Until = append(scan.Entries, w.entryOf(r)), r.Offset+1
		}
		scan.Until = end
		return nil
	})
	overtaken := errors.Is(err, protocol.OffsetOutOfRange)
	w.Require(err == nil || ctx.Err() != nil || overtaken || w.mayBeDamage(err), "read/error", "a scan failed: %v", err)
	return err
}

func (w *cleanup) reachIf(reached bool, path string) {
	if reached {
		w.Reach(path)
	}
}

// offsetRanges describes the offsets of entries briefly, such as "0-7 9 12-13".
func offsetRanges(entries []model.Entry) (text []byte) {
	for i, e := range entries {
		begins := i == 0 || entries[i-1].Offset+1 != e.Offset
		ends := i == len(entries)-1 || entries[i+1].Offset != e.Offset+1
		if begins {
			text = fmt.Append(text, " ", e.Offset)
		} else if ends {
			text = fmt.Append(text, "-", e.Offset)
		}
	}
	return text
}

// trim removes the messages before a confirmed message, or just after it.
func (w *cleanup) trim(ctx context.Context, rng *rand.Rand) {
	var trim *model.Trim
	w.locked(func() {
		if len(w.sends) == 0 {
			return
		}
		if s := w.sends[len(w.sends)-1-rng.IntN(min(len(w.sends), OneOf(rng, 2, 100)))]; s.Located {
			trim = &model.Trim{Address: model.Address{Partition: s.Partition, Offset: s.Offset + uint64(rng.IntN(2))}}
		}
	})
	if trim == nil {
		return
	}
	var items []protocol.CleanupItem
	var err error
	trim.Call, err = w.Call(func() (err error) {
		items, err = w.admin.TrimTopic(ctx, w.topic, trim.Partition, protocol.At(trim.Offset), false)
		return err
	})
	w.Note(w.admin.Name, "trims to %v: %+v, error %v", trim.Address, items, err)
	if err == nil {
		trim.NewStart = items[0].Start
		w.reachIf(items[0].Records > 0, "trim removes messages")
	}
	w.locked(func() { w.history.Trims = append(w.history.Trims, trim) })
}

// Drain implements Workload.
func (w *cleanup) Drain(ctx context.Context) error {
	if err := w.producer.Close(ctx); ctx.Err() != nil {
		return fmt.Errorf("close the producer: %w", err)
	}
	if err := w.endChanges(ctx); err != nil {
		return err
	}
	return Eventually(ctx, func() error {
		Sleep(ctx, w.paced(time.Second))
		delayed, err := w.admin.ScheduleStats(ctx, w.topic)
		if err != nil || delayed.Waiting > 0 {
			return errors.Join(err, fmt.Errorf("delayed messages are left: %+v", delayed))
		}
		return w.requireSettled(ctx)
	})
}

// Check implements Workload.
func (w *cleanup) Check(ctx context.Context) error {
	if err := w.Drain(ctx); err != nil {
		return err
	}
	overdue := Eventually(ctx, func() error {
		err := w.requireCleaned(ctx)
		if err != nil {
			Sleep(ctx, w.paced(3*time.Second)) // fewer scans keep the seed fast
		}
		return err
	})
	if overdue != nil {
		return overdue
	}
	if err := Eventually(ctx, func() error { return w.readFinalState(ctx) }); err != nil {
		return err
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	w.history.Conditions, w.history.Sends = w.Conditions(), w.sends
	w.Report(w.history.Check())
	return nil
}

// requireCleaned returns an error while the topic has something that it must remove.
func (w *cleanup) requireCleaned(ctx context.Context) error {
	// After a clock was ahead, timestamps can stay at that time, which postpones everything that depends on an age.
	timely := !w.Conditions().Had("clock_jump")
	if timely {
		if err := w.requireAbandonedQueueRemoved(ctx); err != nil {
			return err
		}
	}
	s := w.settings
	compactsItself := s.IsOn("max_compaction_lag") || s.Get("min_dirty") == 0 && s.Duration("segment_age") < time.Minute
	if w.history.Compacts && !compactsItself {
		if _, err := w.admin.CompactTopic(ctx, w.topic, protocol.AllPartitions); err != nil {
			return err
		}
	}
	var problems []error
	for partition := range uint32(s.Get("partitions")) {
		scans := []*model.Scan{{Partition: partition, Final: true}}
		if w.history.Archive {
			scans = append(scans, &model.Scan{Partition: partition, Final: true, Archive: true})
		}
		for _, scan := range scans {
			if err := w.scan(ctx, scan, false); err != nil {
				return err
			}
			w.locked(func() {
				w.history.Sends = w.sends
				if e, found := w.history.Overdue(scan); found && timely {
					problems = append(problems, fmt.Errorf("%v is not removed; the scan includes the archive: %v", e.Address, scan.Archive))
				}
			})
		}
	}
	if timely {
		problems = append(problems, w.requireWithinSizes(ctx))
	}
	return errors.Join(problems...)
}

func (w *cleanup) requireWithinSizes(ctx context.Context) error {
	info, err := w.admin.DescribeTopic(ctx, w.topic)
	if err != nil {
		return err
	}
	const withReaders = 2 // their records have an allowance as large as the limit
	h := &w.history
	if h.ArchiveBytes > 0 && info.ArchivedBytes > uint64(withReaders*h.ArchiveBytes*len(info.Partitions)) {
		return fmt.Errorf("the archive has %d bytes", info.ArchivedBytes)
	}
	for i, p := range info.Partitions {
		// A segment stays if less than half of the limit follows it. The producer's batches fit in a segment.
		if h.Deletes && h.RetentionBytes > 0 && p.Bytes > uint64(withReaders*h.RetentionBytes+w.settings.Get("segment_bytes")) && p.Segments > 2 {
			return fmt.Errorf("partition %d has %d bytes in %d segments", i, p.Bytes, p.Segments)
		}
	}
	return nil
}

func (w *cleanup) readFinalState(ctx context.Context) error {
	ends, err := w.admin.offsets(ctx, w.topic, protocol.End)
	if err != nil {
		return err
	}
	w.history.Ends = map[uint32]uint64{}
	for _, p := range ends {
		w.history.Ends[p.Partition] = p.End
	}
	if err := w.requireSettled(ctx); err != nil {
		return err
	}
	return w.readLetters(ctx)
}
