package replica

// syncTicks is how long a follower may take to reach a commit index, and still count as in sync. Under load a follower is
// always a little behind.
const syncTicks = 3

// pace decides whether a follower is in sync. The zero value is not.
type pace struct {
	inSync  bool
	target  uint64 // a commit index that the follower lacks; 0 = none
	reachBy uint64 // tick
}

func (p *pace) update(match, commit, now uint64) {
	switch {
	case match >= commit:
		*p = pace{inSync: match > 0}
	case p.target == 0:
		p.target, p.reachBy = commit, now+syncTicks
	case match >= p.target:
		*p = pace{inSync: now < p.reachBy, target: commit, reachBy: now + syncTicks}
	case now >= p.reachBy:
		p.inSync = false
	}
}
