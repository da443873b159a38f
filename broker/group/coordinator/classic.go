package coordinator

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/group"
	"github.com/millrace-mq/millrace/broker/group/classic"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

const (
	// pollWait is how long a request waits before it is answered with Pending. It blocks its connection meanwhile, and
	// asking again renews the member's session, so this is half the shortest session.
	pollWait = protocol.MinSession * time.Millisecond / 2

	maxClassicBytes = 256 << 20 // of the protocols and assignments of all groups
	maxProtocols    = 32        // of a member
)

// classicGroup is the part of a coordinator that serves classic members: Kafka clients whose own leader assigns the
// partitions. The broker assigns those of native members. Both parts share one lock, which keeps them from giving out
// partitions at the same time.
type classicGroup struct {
	*classic.Group
	version uint64 // of the stored roster that the machine continues
	saving  bool   // save is running
	failure error  // of the last attempt to save

	status  classic.Status           // as of the last unlock
	usage   map[string]classic.Usage // by user, as of that status
	changed chan struct{}            // closed when that changes; nil = nobody waits
}

// restoreRosters starts the coordinators of classic groups, so that members expire even if none of them returns.
func (s *Groups) restoreRosters() {
	for _, name := range s.rosters.RosterGroups() {
		g, err := s.lockCoordinator(name) // creates the coordinator
		if err != nil {
			s.log.Warn("cannot restore the members of a group", "group", name, "error", err)
			continue
		}
		g.unlock()

		// If this node has lost the leadership meanwhile, followLeadership may have discarded the coordinators before
		// this one existed.
		if !s.coordinates() {
			g.resign()
			return
		}
	}
}

// loadRoster rebuilds the classic machine from the stored roster, if another coordinator has written a newer one; mu is
// held.
func (g *coordinator) loadRoster() {
	c := &g.classic
	if stored := g.groups.rosters.Roster(g.name); !c.saving && stored.Version != c.version {
		c.Group, c.version, c.failure = classic.New(g.groups.broker.Steady(), stored), stored.Version, nil
	}
}

// syncClassic keeps the group's classic members (Kafka clients that assign their own partitions) consistent after any
// change. They get no partitions while native members exist, or both kinds would read the same ones. If their roster
// has changed, it is saved in the background. Finally the requests that wait for a change are woken. mu is held.
func (g *coordinator) syncClassic() {
	c := &g.classic
	c.Block(g.groups.broker.Steady(), g.machine.Members() > 0)
	if c.Unsaved() && !c.saving {
		c.saving = true
		roster, edits := c.Roster()
		roster.Version = c.version + 1
		g.groups.spawn(func() { g.save(roster, edits) })
	}
	g.publishClassic(c.Status())
}

// publishClassic records a changed status. It updates each user's share of members and memory, and wakes the requests
// that wait in poll; mu is held.
func (g *coordinator) publishClassic(status classic.Status) {
	c := &g.classic
	if status == c.status {
		return
	}
	var usage map[string]classic.Usage
	if status.Members > 0 {
		usage = c.Usage()
	}
	for user, u := range usage {
		g.groups.classicMembers.Add(user, u.Members-c.usage[user].Members)
		g.groups.classicBytes.Add(user, u.Bytes-c.usage[user].Bytes)
		delete(c.usage, user)
	}
	// The users that are left in the old usage have no members any more.
	for user, gone := range c.usage {
		g.groups.classicMembers.Add(user, -gone.Members)
		g.groups.classicBytes.Add(user, -gone.Bytes)
	}
	c.status, c.usage = status, usage
	if c.changed != nil {
		close(c.changed)
		c.changed = nil
	}
}

// save stores a roster on its own goroutine, and reports the result to the classic machine. After a failure it pauses,
// and the unlock at its end starts another attempt.
func (g *coordinator) save(roster meta.Roster, edits uint64) {
	s := g.groups
	ctx, cancel := context.WithTimeout(s.life, callTimeout)
	defer cancel()
	err := error(errNotCoordinator)
	if s.coordinates() {
		err = s.rosters.SetRoster(ctx, &meta.SetRoster{Group: g.name, Roster: roster})
	}
	// After a failure, pause first. Give up if the node stops meanwhile, or the coordinator has been discarded.
	if err != nil && concurrent.Sleep(s.life, time.Duration(s.config.Retry)) != nil || !g.lock() {
		return
	}
	defer g.unlock()
	c := &g.classic
	// Only the first of consecutive failures is logged.
	if err != nil && c.failure == nil {
		s.log.Warn("cannot store the members of a group; its rebalance waits", "group", g.name, "error", err)
	}
	c.saving, c.failure = false, err
	if err != nil {
		// The cause may be that another coordinator has stored a newer roster.
		g.loadRoster()
		return
	}
	c.Saved(edits)
	c.version = roster.Version
	if len(roster.Members) == 0 {
		c.version = 0 // an empty roster is not stored
	}
}

// confirmCoordinator returns when this node has every committed roster. A node that is no longer the metadata leader
// fails here or learns of its successor, and so cannot tell a member that its generation is still the current one.
func (s *Groups) confirmCoordinator(ctx context.Context) error {
	if s.leaders == nil {
		return nil
	}
	return s.leaders.cluster.Sync(ctx)
}

// step is a part of a request that runs under a coordinator's lock.
type step func(g *coordinator, now int64) kafkawire.GroupReply

// poll runs a step under the group's lock. While its outcome is Pending, poll waits for the group to change and runs it
// again. After pollWait it returns Pending, and the gateway asks again.
func (s *Groups) poll(ctx context.Context, name string, do step) (kafkawire.GroupReply, error) {
	ctx, cancel := context.WithTimeout(ctx, pollWait)
	defer cancel()
	for {
		if !s.coordinates() {
			return kafkawire.GroupReply{}, errNotCoordinator
		}
		g, err := s.lockCoordinator(name)
		if err != nil {
			return kafkawire.GroupReply{}, err
		}
		// The node has stopped coordinating, and followLeadership may have missed this group, so it resigns here. The next
		// iteration returns the error.
		if !s.coordinates() {
			g.unlock()
			g.resign()
			continue
		}
		r := do(g, s.broker.Steady())
		if r.Outcome != kafkawire.Pending {
			g.unlock()
			return r, nil
		}
		// Wait until the group changes. The channel is made only when somebody waits.
		if g.classic.changed == nil {
			g.classic.changed = make(chan struct{})
		}
		changed, failure := g.classic.changed, g.classic.failure
		g.unlock()
		// The rebalance waits for its roster to be stored, so a failure of that is reported instead of waiting in vain.
		if failure != nil && !errors.Is(failure, protocol.Fenced) {
			return r, failure
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return r, nil
		}
	}
}

// checkJoining refuses a join that is malformed or exceeds a limit.
func checkJoining(name string, q *kafkawire.GroupCall) error {
	j, why := q.Joining, ""
	switch {
	case j == nil || q.Member == 0 || q.Member == protocol.NoStop:
		why = "it has no id or no protocols"
	case !utf8.ValidString(name):
		why = "the name of the group is not UTF-8"
	case len(j.Host) > kafkawire.MaxHost:
		why = "its host is too long"
	case len(j.Protocols) > maxProtocols:
		why = fmt.Sprintf("it has more than %d protocols", maxProtocols)
	case j.Session < protocol.MinSession*time.Millisecond || j.Session > protocol.MaxSession*time.Millisecond || j.Rebalance > 1<<31*time.Millisecond:
		why = "a timeout is out of range"
	case max(len(q.Instance), len(j.Client), len(j.Type)) > group.MaxInstance || strings.ContainsFunc(q.Instance+j.Client, unicode.IsControl):
		why = fmt.Sprintf("its instance, client or type has a control character or more than %d bytes", group.MaxInstance)
	default:
		return nil
	}
	return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("member %d of group %q: %s", q.Member, name, why)}
}

// joinClassic adds a classic member, if the native members allow that and the limits have room. If the caller was a
// native member before, that membership is removed; mu is held. A classic member is a Kafka client whose group leader
// assigns the partitions; the broker assigns those of native members.
func (g *coordinator) joinClassic(now int64, q *kafkawire.GroupCall) kafkawire.Outcome {
	// The group stays native, so any classic membership of the caller ends. The caller has committed its offsets, and will
	// join again as a native member.
	if outcome := g.nativesYield(q.Caller); outcome != kafkawire.OK {
		g.classic.Remove(now, q.Caller)
		return outcome
	}
	s := g.groups
	if s.classicBytes.Room(q.User, maxClassicBytes) < 0 || !q.Joining.Known && s.classicMembers.Room(q.User, meta.MaxRosterMembers) <= 0 {
		return kafkawire.Full
	}
	if g.charge(q.User) != nil {
		return kafkawire.Full
	}
	former, outcome := g.findNative(q.Caller)
	// Another member has the instance name. Only a process that restarts may take that name over.
	if outcome == kafkawire.FencedInstance && !q.Joining.Restarts {
		return outcome
	}
	outcome = g.classic.Join(now, q.Caller, *q.Joining)
	if outcome == kafkawire.OK {
		g.add(g.machine.Remove(now, former))
	}
	return outcome
}

// admitNative refuses a native member while the group has classic ones; mu is held.
func (g *coordinator) admitNative() error {
	if g.classic.Status().Members > 0 {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("group %q has Kafka members that use a custom assignor", g.name),
			Setting: kafkawire.SettingClassic, Hint: "use another group, or stop those members"}
	}
	return nil
}

// nativesYield reports whether the native members allow the group to become a classic one. As with a change of assignor
// in Kafka, every other member must support the new one. The outcome names the obstacle: a member that does not yield,
// or a disconnected member whose answer is unknown; mu is held.
func (g *coordinator) nativesYield(c kafkawire.Caller) kafkawire.Outcome {
	if g.classic.Status().Members > 0 {
		return kafkawire.OK
	}
	self, _ := g.findNative(c)
	// absent starts as the number of other members. Each connected one that agrees to yield is subtracted.
	absent := g.machine.Members()
	if self != 0 {
		absent--
	}
	for _, k := range g.members {
		switch {
		case k.member == self || k.flags&protocol.GroupPartial != 0:
			// The caller needs no asking, and the assignor of a partial member is not known yet.
		case k.flags&protocol.GroupYields == 0:
			return kafkawire.Native
		default:
			absent--
		}
	}
	if absent > 0 {
		return kafkawire.NativeAbsent
	}
	return kafkawire.OK
}

// findNative returns the id of the native member that a Kafka caller refers to: by its instance name if it gives one,
// and otherwise by its id. If the instance name now belongs to another member id, the outcome is FencedInstance; mu is
// held.
func (g *coordinator) findNative(c kafkawire.Caller) (id uint64, _ kafkawire.Outcome) {
	members, _ := g.machine.View()
	i := slices.IndexFunc(members, func(m group.MemberView) bool {
		return c.Instance != "" && m.Instance == c.Instance || c.Instance == "" && m.ID == c.Member
	})
	switch {
	case i < 0:
		return 0, kafkawire.UnknownMember
	case c.Member != 0 && members[i].ID != c.Member:
		return members[i].ID, kafkawire.FencedInstance
	}
	return members[i].ID, kafkawire.OK
}

// remove removes a member of either kind; mu is held.
func (g *coordinator) remove(now int64, c kafkawire.Caller) kafkawire.Outcome {
	if outcome := g.classic.Remove(now, c); outcome != kafkawire.UnknownMember {
		return outcome
	}
	id, outcome := g.findNative(c)
	if outcome == kafkawire.OK {
		g.add(g.machine.Remove(now, id))
	}
	return outcome
}

// checkUnread refuses to change a group's offsets in a topic that classic members read. They cannot be made to read the
// offsets again, and their next commit would undo the change.
func (s *Groups) checkUnread(name, topic string) error {
	g := s.lockExisting(name)
	if g == nil {
		return nil
	}
	defer g.unlock()
	if n := g.classic.Readers(topic); n > 0 {
		return &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q has members that read topic %s with a custom assignor", name, topic), Actual: uint64(n),
			Hint: "stop them, or wait until their sessions expire"}
	}
	return nil
}

// lockExisting returns the locked coordinator of a group that has members, or nil. Unlike lockCoordinator it creates
// none for an unknown group. It does create one for a group whose classic members are only in its stored roster so far.
func (s *Groups) lockExisting(name string) *coordinator {
	if s.find(name) == nil && (s.rosters.Roster(name).Version == 0 || !s.coordinates()) {
		return nil
	}
	g, err := s.lockCoordinator(name)
	if err != nil { // there is no room for its coordinator, so nobody serves its members either
		return nil
	}
	return g
}
