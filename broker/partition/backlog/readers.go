package backlog

import "github.com/millrace-mq/millrace/storage/offset"

// A reader here is a queue or a group. It is restricted if it may belong to a user who must not be able to stop the
// topic's publishers by falling behind; see permission.RestrictedReaders.

// reader is a measurement of a queue or a group.
type reader struct {
	Queue          // of a group, only Name and Unsettled
	isGroup, found bool
}

// slowerThan orders readers by their backlog. Among equals, the first queue by name is the slowest.
func (r reader) slowerThan(other reader) bool {
	if r.Unsettled != other.Unsettled {
		return r.Unsettled > other.Unsettled
	}
	return !r.isGroup && r.Name < other.Name
}

// Readers finds the reader whose backlog counts: the slowest one that is not restricted. If all are restricted, it is the
// fastest. Publishers then still wait for a topic's only worker, but a further reader can never raise the backlog.
type Readers struct {
	limiter *Limiter

	slowest                              reader // of those that are not restricted
	fastestRestricted, slowestRestricted reader
}

// Add adds a queue.
func (all *Readers) Add(q Queue) { all.add(reader{Queue: q, found: true}) }

// add keeps r if it is the slowest reader so far. While max_backlog applies, restricted readers are compared apart from
// the others, and the fastest of them is kept too.
func (all *Readers) add(r reader) {
	log, slowest := all.limiter.log, &all.slowest
	if all.limiter.Capped() && log.Node.Restricted.Has(log.Topic.Name(), r.Name) {
		// Dying messages do not count against a restricted reader, because another reader can make their dead letters wait.
		r.Unsettled -= min(r.Unsettled, r.Dying)
		slowest = &all.slowestRestricted
		if fastest := &all.fastestRestricted; !fastest.found || fastest.slowerThan(r) {
			*fastest = r
		}
	}
	if !slowest.found || r.slowerThan(*slowest) {
		*slowest = r
	}
}

// counted returns the reader whose backlog is compared with max_backlog: the slowest one that is not restricted, or the
// fastest one if all are.
func (all *Readers) counted() reader {
	if all.slowest.found {
		return all.slowest
	}
	return all.fastestRestricted
}

// measureReaders finds out how far each queue and group is behind the offset end, and returns the slowest ones. A group
// that has never committed is left out, and its backlog starts after any messages that were removed or aborted. The
// result reuses memory of the Limiter, so it is valid only until st is unlocked.
func (l *Limiter) measureReaders(st Locked, end uint64) *Readers {
	all, start := &l.readers, l.log.Start()
	*all = Readers{limiter: l}
	st.MeasureQueues(end, all)
	for _, e := range l.groups.Entries() {
		if committed := e.State().Committed; committed != offset.None {
			behind := end - min(end, l.tracker.SkipAborted(max(committed, start)))
			all.add(reader{Queue: Queue{Name: e.Group(), Unsettled: behind}, isGroup: true, found: true})
		}
	}
	return all
}

// Review is called by periodic maintenance, and stores the name that Ignored returns. That is a restricted queue or
// group whose backlog is beyond max_backlog and larger than the one that counts. Such a reader does not stop
// publishers, so operators need another way to notice it.
func (l *Limiter) Review() {
	if !l.Capped() {
		l.ignored.Store(nil)
		return
	}
	st := l.host.Lock()
	defer st.Unlock()
	all := l.measureReaders(st, l.log.Written().Offset)
	var name string
	if behind := all.slowestRestricted; behind.Unsettled > max(all.counted().Unsettled, l.log.Topic.Settings().BacklogShare()) {
		name = behind.Name
	}
	l.ignored.Store(&name)
}

// Ignored names the slowest queue or group that exceeds max_backlog and does not count, or is empty. It takes no lock.
func (l *Limiter) Ignored() string {
	if name := l.ignored.Load(); name != nil {
		return *name
	}
	return ""
}
