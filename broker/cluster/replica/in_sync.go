package replica

// syncTicks is how long a follower may take to reach a commit index, and still count as in sync. Under load a follower is
// always a little behind.
const syncTicks = 3

// syncTracker decides whether a follower is in sync. Comparing it with the current commit index would fail under load,
// so the follower instead has syncTicks to reach a commit index that was noted earlier. The zero value is not in sync.
type syncTracker struct {
	inSync  bool
	target  uint64 // a commit index that the follower lacks; 0 = none
	reachBy uint64 // tick
}

// update judges a follower that holds the frames up to match, while the leader has committed up to commit, at tick now.
// A follower that has everything is in sync. Otherwise the current commit index becomes its target, and it stays in
// sync as long as it reaches each target within syncTicks.
func (p *syncTracker) update(match, commit, now uint64) {
	switch {
	case match >= commit:
		*p = syncTracker{inSync: match > 0} // a follower that has acknowledged nothing is not in sync
	case p.target == 0:
		p.target, p.reachBy = commit, now+syncTicks
	case match >= p.target:
		*p = syncTracker{inSync: now < p.reachBy, target: commit, reachBy: now + syncTicks}
	case now >= p.reachBy:
		p.inSync = false
	}
}
