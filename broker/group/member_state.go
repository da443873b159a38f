package group

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
)

// The target is the assignment that the group is moving toward, and a push is a message that changes a member's
// partitions. A static member has an instance name, under which a restarted process keeps its partitions. A restored
// member is known only from the OWNER records in the logs, and has not joined this coordinator yet.

// memberState is a group member that owns partitions or waits for an assignment.
type memberState struct {
	id         uint64
	instance   string // the name of a static member, which may return under another id; empty = none
	client     string // the client's display name
	details    string // as in Join
	topics     []string
	connection uint64
	previous   []uint64 // members that had the instance before, the latest last; at most maxPrevious
	deadline   int64    // when it is removed unless it is heard from
	since      int64    // when it joined
	heard      int64    // when it last sent something
	session    int64    // that it asked for; 0 = the group's
	sequence   uint64   // of the last Push since its JOIN
	pending    Push     // what the current call will send to it
	handoff    int64    // as in Join
	assignors  []uint16 // as in Join
	holds      int      // partitions that are owned or revoking
	flags      uint16   // those of assignorFlags
	connected  bool
	patient    bool
	lease      bool // as in Join
	restored   bool // an OWNER record named it, it has not joined
	touched    bool // in Group.touched
}

// partial reports whether the group may know only a part of the member's subscription. That is so if its join says so,
// or if it was restored from OWNER records and has an instance name, as every Kafka member has. Those records name
// neither the assignor that it wants nor the topics in which it owned nothing. While such a member exists, compute
// takes no partition from its owner, because the new assignment could be wrong.
func (m *memberState) partial() bool {
	return m.flags&protocol.GroupPartial != 0 || m.restored && m.instance != ""
}

// Join is the content of a JOIN.
type Join struct {
	Member     uint64   // chosen at random by the client and kept across connections; not 0
	Connection uint64   // identifies the connection in events
	Instance   string   // a named member may be absent for Config.Static, and may return as another process with another id
	Client     string   // display name
	Topics     []string // its subscriptions; the group must know them (Topic), unless Returns is set
	Returns    bool     // it is rejoining: missing topics are waited for, and an instance name that another member has taken stays with that one
	Session    int64    // ns of silence until it is removed, also while its instance is absent; 0 = as in Config
	Patient    bool     // its partitions are not taken before Config.Patient
	Held       []Grant  // the partitions that it believes it owns
	Flags      uint16   // of GROUP_JOIN, for the assignor, protocol.GroupPartial and protocol.GroupContinues
	Handoff    int64    // ns that replace Config.Patient; 0 = none
	Assignors  []uint16 // the flags of those that it supports, the preferred one first; none = it does not vote
	Details    string   // kept for View. A member with details may have no topics
	Lease      bool     // it may work on its partitions for its session after it was last heard, up to Config.Session
	Replaces   bool     // it takes its instance name from another member even if Returns is set
}

// Join adds a member, or lets one rejoin on another connection or with other topics. Its assignment is compared with
// Held. The first Push, which is always sent, and those after it resolve any differences. Matching partitions are
// not mentioned and not interrupted.
//
// Errors: QUOTA (MaxMembers), UNKNOWN_TOPIC, BAD_NAME, BAD_REQUEST, TOO_LARGE. EXISTS if a newer, live process has
// taken over the instance name, and the caller is rejoining or is among the last 64 that had the name.
func (g *Group) Join(now int64, j Join) ([]Event, error) {
	topics, err := g.admit(&j)
	if err != nil {
		g.dropUnusedTopics()
		return nil, err
	}
	m := g.member(j.Member)
	switch {
	case m == nil:
		m = &memberState{id: j.Member, instance: j.Instance, since: now, lease: j.Lease}
		// A static member that has restarted takes the place of its former process.
		if old := g.instance(j.Instance); old != nil {
			g.supersede(old, m, now)
		}
		g.insert(m)
	case m.connection != j.Connection:
		// The member has reconnected, so its old connection is told that it no longer counts.
		g.end(m, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("member %d of group %q joined on another connection", m.id, g.name)})
	}
	// A member that was restored from an OWNER record may have been given the long handoff time of a patient one.
	if m.restored && !j.Patient {
		g.shortenHandoff(m, now)
	}
	flags, assignors := j.Flags&assignorFlags, j.Assignors
	// The member does not know its assignor yet, so its earlier choice stays.
	if flags&protocol.GroupPartial != 0 {
		flags, assignors = flags|m.flags, m.assignors
	}
	// The partitions must be assigned anew if the member's choice of assignor has changed. That is also so if the last
	// target left out moves because some member did not know its assignor yet (postponed).
	if flags != m.flags || !slices.Equal(assignors, m.assignors) || g.postponed {
		g.change(now)
	}
	m.connected, m.restored, m.flags, m.assignors = false, false, flags, assignors
	m.client, m.patient, m.session, m.handoff = j.Client, j.Patient, j.Session, j.Handoff
	// The member counts as disconnected until the target is updated, so that it gets no pushes for that. compare then
	// sends the difference between the result and what the member holds.
	m.details, m.lease = j.Details, j.Lease
	g.subscribe(m, topics, now)
	g.renewSession(m, now)
	g.catchUp(now)
	m.connected, m.connection, m.sequence = true, j.Connection, 0
	g.renewSession(m, now)
	g.push(m)
	g.compare(now, m, j.Held, true)
	return g.takeEvents(), nil
}

// shortenHandoff shortens the time that a restored member has to release its revoked partitions. Until it joined, it was assumed
// to be patient, and it has turned out not to be.
func (g *Group) shortenHandoff(m *memberState, now int64) {
	g.each(func(p *partition) {
		if p.owner == m && p.state == revoking {
			p.deadline = min(p.deadline, now+g.c.Handoff)
			g.arm(p.deadline)
		}
	})
}

// admit validates a Join against the limits and the current members, and returns its topics, sorted and without
// duplicates. It refuses a process that tries to take back an instance name that a newer, connected one has taken over.
func (g *Group) admit(j *Join) ([]string, error) {
	bad := func(text string) error {
		return &protocol.Error{Code: protocol.BadRequest, Detail: fmt.Sprintf("member %d of group %q: %s", j.Member, g.name, text)}
	}
	maxTopics, maxHeld := MaxMemberTopics, MaxHeld
	// A join that arrived in several parts may be larger than one frame allows.
	if j.Flags&protocol.GroupContinues != 0 {
		maxTopics, maxHeld = protocol.MaxGroupTopicsInParts, MaxPartitions
	}
	switch {
	case j.Member == 0 || j.Member == unknownMember:
		return nil, bad("the member id is unknown")
	case len(j.Topics) == 0 && j.Details == "":
		// A member with details uses Kafka's consumer protocol, and may have no topics.
		return nil, bad("no topics")
	case len(j.Topics) > maxTopics:
		return nil, &protocol.Error{Code: protocol.TooLarge, Detail: "topics of a member", Actual: uint64(len(j.Topics)), Limit: uint64(maxTopics), Setting: "member_topics"}
	}
	if err := cmp.Or(checkName("instance", j.Instance), checkName("client", j.Client), checkHeld(j.Held, maxHeld)); err != nil {
		return nil, err
	}
	topics := slices.Clone(j.Topics)
	slices.Sort(topics)
	topics = slices.Compact(topics)
	for _, name := range topics {
		// A returning member keeps a topic that was deleted, and waits for it.
		if g.topic(name) == nil && !j.Returns {
			return nil, &protocol.Error{Code: protocol.UnknownTopic, Detail: fmt.Sprintf("group %q: topic %q", g.name, name)}
		}
	}
	// m is the member with this ID, and old is the member that now has the instance name. Either may be nil.
	m, old := g.member(j.Member), g.instance(j.Instance)
	switch {
	case m != nil && m.instance != j.Instance:
		return nil, bad(fmt.Sprintf("it joined as instance %q", m.instance))
	case m == nil && old == nil && len(g.members) >= MaxMembers:
		return nil, &protocol.Error{Code: protocol.Quota, Detail: fmt.Sprintf("members of group %q", g.name), Actual: MaxMembers + 1, Limit: MaxMembers, Setting: "group_members"}
	// Another, connected process has the instance name, and the caller is one that it has superseded.
	case old != nil && old != m && old.connected && !j.Replaces && (j.Returns || slices.Contains(old.previous, j.Member)):
		return nil, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("group %q: member %d took over instance %q", g.name, old.id, j.Instance),
			Hint: "stop one of the two processes, or give it another instance name"}
	}
	return topics, nil
}

// checkName refuses an instance or client name that is too long or has control characters. An empty name is allowed.
func checkName(what, name string) error {
	if len(name) > MaxInstance {
		return &protocol.Error{Code: protocol.BadName, Detail: what + " of a member, in bytes", Actual: uint64(len(name)), Limit: MaxInstance, Setting: what}
	}
	for i := range len(name) {
		if name[i] < 0x20 || name[i] == 0x7F {
			return &protocol.Error{Code: protocol.BadName, Detail: fmt.Sprintf("%s %q of a member has a control character at %d", what, name, i)}
		}
	}
	return nil
}

// checkHeld refuses a request that names more than limit partitions.
func checkHeld(held []Grant, limit int) error {
	if len(held) > limit {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "partitions named by a member", Actual: uint64(len(held)), Limit: uint64(limit), Setting: "group_held"}
	}
	return nil
}

// supersede replaces old by m, a new process with the same instance name. The partitions stay with the instance, but
// under new epochs, so that the old process is fenced if it still runs. They wait for the end of its lease.
func (g *Group) supersede(old, m *memberState, now int64) {
	g.end(old, &protocol.Error{Code: protocol.Exists, Detail: fmt.Sprintf("member %d of group %q took over instance %q", m.id, g.name, m.instance)})
	m.previous = append(old.previous, old.id)
	m.previous = m.previous[max(len(m.previous)-maxPrevious, 0):]
	g.each(func(p *partition) {
		if p.target == old {
			p.target = m
		}
	})
	g.subscribe(m, slices.Clone(old.topics), now)
	g.remove(old, now)
}

// subscribe sets the topics of m, which must be sorted. If they differ from before, a new target is scheduled.
func (g *Group) subscribe(m *memberState, topics []string, now int64) {
	slices.Sort(m.topics) // those of a restored one came in any order
	if slices.Equal(m.topics, topics) {
		return
	}
	g.count(m, -1)
	m.topics = topics
	g.count(m, 1)
	g.change(now)
}

// count adds n to the number of subscribers of each topic of m: 1 when m subscribes, and -1 when it stops. A topic
// without subscribers can be forgotten.
func (g *Group) count(m *memberState, n int) {
	for _, name := range m.topics {
		if t := g.topic(name); t != nil {
			t.subscribers += n
		}
	}
}

// Heartbeat is the content of a HEARTBEAT.
type Heartbeat struct {
	Member     uint64
	Connection uint64
	Sequence   uint64  // of the last Push that the member has applied
	Told       bool    // Held is everything that it owns
	Held       []Grant // including revoked partitions that it has not released
}

// Heartbeat keeps a membership alive. If the member has applied all pushes and lists its partitions, they are
// compared with its assignment, and a Push corrects any difference.
//
// Errors: FENCED if it is not a member on this connection; it must join again.
func (g *Group) Heartbeat(now int64, h Heartbeat) ([]Event, error) {
	m, err := g.joinedMember(h.Member, h.Connection)
	if err != nil {
		return nil, err
	}
	if err := checkHeld(h.Held, MaxHeld); err != nil {
		return nil, err
	}
	g.renewSession(m, now)
	if h.Told && h.Sequence == m.sequence {
		g.compare(now, m, h.Held, false)
	}
	return g.takeEvents(), nil
}

// Released is the content of a RELEASED.
type Released struct {
	Member     uint64
	Connection uint64
	Items      []Grant
}

// Released reports that the member has stopped reading partitions and finished committing. One that was not revoked
// is assigned again under a new epoch. Those that it no longer owns are ignored.
//
// Errors: as Heartbeat.
func (g *Group) Released(now int64, r Released) ([]Event, error) {
	m, err := g.joinedMember(r.Member, r.Connection)
	if err != nil {
		return nil, err
	}
	if err := checkHeld(r.Items, MaxHeld); err != nil {
		return nil, err
	}
	g.renewSession(m, now)
	for _, item := range r.Items {
		p := g.find(item.Partition)
		if p != nil && p.state.holds() && p.owner == m && p.epoch == item.Epoch {
			p.lease = lease{}
			g.setState(p, free)
			g.advance(p, now)
		}
	}
	return g.takeEvents(), nil
}

// Leave ends a membership. The member has stopped and committed everything, so its partitions are reassigned at
// once.
//
// Errors: as Heartbeat.
func (g *Group) Leave(now int64, id, connection uint64) ([]Event, error) {
	m, err := g.joinedMember(id, connection)
	if err != nil {
		return nil, err
	}
	m.connected, m.lease = false, false
	g.remove(m, now)
	g.catchUp(now)
	return g.takeEvents(), nil
}

// Remove ends a membership at the request of another client, as if its session had expired. An unknown id is ignored.
func (g *Group) Remove(now int64, id uint64) []Event {
	m := g.member(id)
	if m == nil {
		return nil
	}
	g.end(m, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("member %d was removed from group %q", id, g.name), Hint: "join again"})
	g.remove(m, now)
	g.catchUp(now)
	return g.takeEvents()
}

// Disconnected reports that a connection has ended. The member has Config.Grace to rejoin, or Config.Static with an
// instance name, and at least the rest of its lease. A member that has already joined on another connection is not affected.
func (g *Group) Disconnected(now int64, id, connection uint64) []Event {
	m := g.member(id)
	if m == nil || !m.connected || m.connection != connection {
		return nil
	}
	m.connected = false
	switch {
	case m.instance == "" && m.lease:
		// The member may not know of the end, as when a node or a proxy between the two has failed.
		m.deadline = min(m.deadline, max(now+g.c.Grace, m.heard+g.c.Session))
	case m.instance == "":
		m.deadline = min(m.deadline, now+g.c.Grace)
	case m.session != 0:
		// A static member that has named its own session timeout gets that instead of Config.Static.
		m.deadline = now + m.session
	default:
		m.deadline = now + g.c.Static
	}
	g.arm(m.deadline)
	return nil
}

// joinedMember returns the member if it has joined on this connection, and otherwise FENCED.
func (g *Group) joinedMember(id, connection uint64) (*memberState, error) {
	m := g.member(id)
	switch {
	case m == nil:
		return nil, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("group %q has no member %d", g.name, id), Hint: "join again"}
	case !m.connected || m.connection != connection:
		return nil, &protocol.Error{Code: protocol.Fenced, Detail: fmt.Sprintf("member %d of group %q did not join on this connection", id, g.name), Hint: "join again"}
	}
	return m, nil
}

// renewSession records a sign of life from m, which restarts its session timeout.
func (g *Group) renewSession(m *memberState, now int64) {
	m.heard, m.deadline = now, now+g.sessionTimeout(m)
	g.arm(m.deadline)
}

// sessionTimeout returns the session timeout of m: its own if it asked for one, and otherwise the group's, which is longer for
// a static member.
func (g *Group) sessionTimeout(m *memberState) int64 {
	if m.session != 0 {
		return m.session
	}
	if m.instance != "" {
		return max(g.c.Session, g.c.Static)
	}
	return g.c.Session
}

// member returns the member of that number, nil if there is none.
func (g *Group) member(id uint64) *memberState {
	i, ok := slices.BinarySearchFunc(g.members, id, byID)
	if !ok {
		return nil
	}
	return g.members[i]
}

func byID(m *memberState, id uint64) int { return cmp.Compare(m.id, id) }

// instance returns the member of that name, nil if there is none.
func (g *Group) instance(name string) *memberState {
	if name == "" {
		return nil
	}
	for _, m := range g.members {
		if m.instance == name {
			return m
		}
	}
	return nil
}

func (g *Group) insert(m *memberState) {
	i, _ := slices.BinarySearchFunc(g.members, m.id, byID)
	g.members = slices.Insert(g.members, i, m)
}

// remove deletes a member without notifying it, frees its partitions and schedules a new target.
func (g *Group) remove(m *memberState, now int64) {
	i, _ := slices.BinarySearchFunc(g.members, m.id, byID)
	g.members = slices.Delete(g.members, i, i+1)
	g.count(m, -1)
	g.change(now)
	g.each(func(p *partition) {
		if p.target == m {
			p.target = nil
		}
		if p.owner == m && p.state.holds() {
			g.noteLease(p)
			g.setState(p, free)
			g.advance(p, now)
		}
	})
}

// compare corrects the differences between the partitions that a member says it holds and those that it owns. It is
// told to drop those that it does not own, and is assigned those that it lacks. A revoked partition that it no longer
// lists counts as released. rejoined says that it may have missed pushes, so revocations are repeated.
func (g *Group) compare(now int64, m *memberState, held []Grant, rejoined bool) {
	// listing numbers the calls. A partition whose listed equals it was named in held, so no marks need clearing.
	g.listing++
	agreed := 0
	// First check each partition that the member lists. agreed counts those that it really owns.
	for _, h := range held {
		p := g.find(h.Partition)
		if p == nil || p.owner != m || !p.state.holds() || p.epoch != h.Epoch {
			g.pushLost(m, h)
			continue
		}
		// The member has listed this partition twice.
		if p.listed == g.listing {
			continue
		}
		p.listed = g.listing
		agreed++
		if rejoined && p.state == revoking {
			g.pushRevoke(m, p)
		}
	}
	// The member has listed everything that it owns, so the scan of all partitions is not needed.
	if agreed == m.holds {
		return
	}
	// Then handle the partitions that the member owns and has not listed.
	g.each(func(p *partition) {
		switch {
		case p.owner != m || p.listed == g.listing:
		case p.state == owned:
			g.pushAssign(m, p)
		case p.state == revoking:
			g.setState(p, free)
			g.advance(p, now)
		}
	})
}
