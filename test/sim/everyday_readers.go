package sim

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// This file has the consumer groups of the workload everyday, and its programs that read from saved offsets.

// everydayGroup is a consumer group with at most one member.
type everydayGroup struct {
	*model.EverydayReader
	member *running // nil = none

	// These are guarded by everyday.mu.
	offsets map[string]uint64     // its own store, for ResumeFrom; nil = it has none
	failed  map[*everydayJob]bool // the flaky records on which its handler has failed
}

func (w *everyday) newReader(topic, name string) *model.EverydayReader {
	r := &model.EverydayReader{Topic: topic, Name: name, Began: model.Never, Passed: map[uint32]uint64{}}
	w.history.Readers = append(w.history.Readers, r)
	return r
}

func (w *everyday) chooseGroups() {
	for _, t := range w.topics {
		name := t.name + "-totals"
		if !w.On("everyday."+name, 65) {
			continue
		}
		g := &everydayGroup{EverydayReader: w.newReader(t.name, name), failed: map[*everydayJob]bool{}}
		g.IsGroup = true
		if w.On("everyday."+name+".own_offsets", 40) {
			g.offsets = map[string]uint64{}
		}
		w.groups = append(w.groups, g)
	}
}

// startMember starts the member of a group, unless it is running.
func (w *everyday) startMember(ctx context.Context, g *everydayGroup) error {
	if g.member != nil {
		return nil
	}
	p, err := w.connect(ctx, g.Name)
	if err != nil {
		return err
	}
	assigned := func(string, []uint32) { w.record(func() { g.Began = min(g.Began, w.Now()) }) }
	options := []client.GroupOption{client.WithGroupHooks(client.GroupHooks{Assigned: assigned})}
	if g.offsets != nil {
		options = append(options, client.ResumeFrom(func(_ context.Context, _ string, _ uint32, key string) (offset uint64, _ error) {
			w.record(func() { offset = g.offsets[key] })
			return offset, nil
		}))
	}
	group, err := p.JoinGroup(g.Name, []string{g.Topic}, options...)
	if err != nil {
		return err
	}
	w.Note(p.Name, "starts")
	handle := func(ctx context.Context, records []*client.Record) error {
		return w.handleRecords(g, p, client.GroupCallOf(ctx), records)
	}
	g.member = w.work(p, func(ctx context.Context) error { return group.Work(ctx, handle) })
	return nil
}

func (w *everyday) stopMember(g *everydayGroup) {
	w.terminate(g.member)
	g.member = nil
}

// handleRecords is the handler of a group. A call has all of its effects or none.
func (w *everyday) handleRecords(g *everydayGroup, member *workload.Process, call client.GroupCall, records []*client.Record) error {
	var jobs []*everydayJob
	for _, r := range records {
		j, err := w.jobOf(r.Value)
		if err != nil {
			return err
		}
		jobs = append(jobs, j)
	}
	w.mu.Lock()
	defer w.mu.Unlock()
	if i := slices.IndexFunc(jobs, func(j *everydayJob) bool { return j.kind == flakyJob && !g.failed[j] }); i >= 0 {
		for _, j := range jobs {
			g.failed[j] = true
		}
		w.Note(member.Name, "fails at %v", jobs[i])
		return errHandlerBug
	}
	for _, gap := range call.Removed {
		w.Note(member.Name, "is told: %v", &gap)
		w.Reach("group told of removed messages")
		g.Gaps = append(g.Gaps, model.OffsetRange{Partition: gap.Partition, From: gap.From, To: gap.To})
	}
	w.Note(member.Name, "handles %v", jobs)
	for i, r := range records {
		g.Got = append(g.Got, jobs[i].EverydayJob)
		g.Passed[r.Partition] = max(g.Passed[r.Partition], r.Offset+1)
	}
	if g.offsets != nil {
		for i, key := range call.Keys {
			g.offsets[key] = call.To[i]
		}
	}
	return nil
}

// readOn reads each partition of a topic from the saved offset to the end.
func (w *everyday) readOn(ctx context.Context, t *everydayTopic, _ *rand.Rand) error {
	ends, err := w.shop.Offsets(ctx, t.name, protocol.End)
	if err != nil {
		return err
	}
	for _, end := range ends {
		if err := w.readPartition(ctx, t.reader, end.Partition, end.Offset); err != nil {
			return err
		}
	}
	return nil
}

// readPartition gives up the rest of the range once it learns that messages are gone.
func (w *everyday) readPartition(ctx context.Context, r *model.EverydayReader, partition uint32, end uint64) error {
	from := r.Passed[partition]
	next, got := from, 0
	bounds := []client.ReadOption{client.OfPartition(partition), client.From(protocol.At(from)), client.Until(protocol.At(end))}
	for record, err := range w.shop.Read(ctx, r.Topic, bounds...) {
		if errors.Is(err, protocol.OffsetOutOfRange) {
			w.Note(w.shop.Name, "is told: %v", err)
			w.Reach("reader told of removed messages")
			w.record(func() { r.Gaps = append(r.Gaps, model.OffsetRange{Partition: partition, From: next, To: end}) })
			break
		}
		if err != nil {
			return err
		}
		j, err := w.jobOf(record.Value)
		if err != nil {
			return err
		}
		next, got = record.Offset+1, got+1
		w.record(func() { r.Got = append(r.Got, j.EverydayJob) })
	}
	w.Note(w.shop.Name, "reads %d messages of %s/%d from %d to %d", got, r.Topic, partition, from, end)
	w.record(func() { r.Passed[partition] = end })
	return nil
}

// catchUp publishes to every partition, and lets all readers and groups read that far.
func (w *everyday) catchUp(ctx context.Context) error {
	for _, g := range w.groups {
		if err := w.startMember(ctx, g); err != nil {
			return err
		}
	}
	var last []*everydayJob
	for _, t := range w.topics {
		for partition := range t.partitions {
			j, err := w.publishKeyless(ctx, t, partition, everydayValue)
			if err != nil {
				return err
			}
			last = append(last, j)
		}
		if err := w.readOn(ctx, t, nil); err != nil {
			return err
		}
	}
	return workload.Eventually(ctx, func() error { return errors.Join(w.requireHandled(last), w.requireSettled(ctx)) })
}

// requireHandled returns an error unless the groups of their topics have got some jobs.
func (w *everyday) requireHandled(jobs []*everydayJob) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, g := range w.groups {
		for _, j := range jobs {
			if j.Topic == g.Topic && !slices.Contains(g.Got, j.EverydayJob) {
				return fmt.Errorf("%s has not got %v", g.Name, j)
			}
		}
	}
	return nil
}

// readLetters returns the dead letters that the queues have got since a time, if the clocks have not skipped meanwhile.
func (w *everyday) readLetters(ctx context.Context, since time.Duration) (letters []model.EverydayLetter, err error) {
	from := client.From(protocol.Since(w.Time(since + w.skipped)))
	for _, s := range w.services {
		isOwn := client.FailedBy(s.Name)
		for record, err := range w.shop.Read(ctx, s.Topic+protocol.DeadLetterSuffix, from, client.Until(protocol.End)) {
			if errors.Is(err, protocol.UnknownTopic) { // the first letter creates it
				break
			}
			if err != nil {
				return nil, err
			}
			j, err := w.jobOf(record.Value)
			if err != nil {
				return nil, err
			}
			if isOwn(record) {
				stored := w.Since(record.Time()) - w.skipped
				letters = append(letters, model.EverydayLetter{Queue: s.EverydayQueue, Job: j.EverydayJob, Stored: stored})
			}
		}
	}
	return letters, nil
}
