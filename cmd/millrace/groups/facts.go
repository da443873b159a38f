package groups

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/record"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/protocol"
)

// Facts is the JSON form of a group. The names are stable.
type Facts struct {
	Group      string           `json:"group"`
	State      string           `json:"state"`
	Generation uint64           `json:"generation"`
	Lag        uint64           `json:"lag"`         // records, of all partitions that can be read
	LagSeconds *float64         `json:"lag_seconds"` // maximum over all partitions; nil = unknown
	Members    []MemberFacts    `json:"members"`
	Partitions []PartitionFacts `json:"partitions"`
}

// MemberFacts is the JSON form of a member. Its lag is that of its partitions.
type MemberFacts struct {
	Member         string   `json:"member"` // 16 hex digits
	Client         string   `json:"client"`
	Instance       string   `json:"instance"`
	Phase          string   `json:"phase"`
	Since          string   `json:"since"` // RFC 3339
	SessionSeconds float64  `json:"session_seconds"`
	QuietSeconds   float64  `json:"quiet_seconds"`
	Partitions     int      `json:"partitions"`
	Lag            uint64   `json:"lag"`
	LagSeconds     *float64 `json:"lag_seconds"`
	Rate           *float64 `json:"rate"` // records committed per second; nil = only one sample
	Mark           string   `json:"mark"`

	before uint64 // lag in the first of two samples
}

// PartitionFacts is the JSON form of a partition.
type PartitionFacts struct {
	Topic      string   `json:"topic"`
	Partition  uint32   `json:"partition"`
	Committed  *uint64  `json:"committed"`   // nil = never
	End        *uint64  `json:"end"`         // nil = the partition cannot be read
	Lag        *uint64  `json:"lag"`         // nil as well
	LagSeconds *float64 `json:"lag_seconds"` // nil = unknown
	Owner      *string  `json:"owner"`       // member; nil = none
	Client     string   `json:"client"`      // of the owner
	Epoch      uint32   `json:"epoch"`
	Moving     bool     `json:"moving"`
	Rate       *float64 `json:"rate"`
	Problem    string   `json:"problem"` // why the partition cannot be read
}

func memberName(id uint64) string { return fmt.Sprintf("%016x", id) }

// most returns the greater of two optional values.
func most(a, b *float64) *float64 {
	if a == nil || b != nil && *b > *a {
		return b
	}
	return a
}

// Look returns a group's state.
//
// Errors: not found, when it has neither members nor positions.
func Look(ctx context.Context, cl *client.Client, name string) (protocol.GroupInfo, error) {
	info, err := manage.DescribeGroup(ctx, cl, name)
	if !errors.Is(err, manage.ErrEmptyGroup) {
		return info, err
	}
	var names []string
	for g, err := range cl.Groups(ctx) {
		if err != nil {
			break // without a suggestion
		}
		names = append(names, g.Name)
	}
	if slices.Contains(names, name) {
		return info, cli.WithCode(cli.ExitNotFound, fmt.Errorf("group %q has no members and no offsets in any existing topic", name))
	}
	return info, cli.WithCode(cli.ExitNotFound, fmt.Errorf("there is no group %q%s; millrace groups ls lists them", name, cli.Suggestion(name, names, "")))
}

// factsOf builds the output of groups show from a group's state: it adds up each member's partitions and lag, and marks
// the members that slow the group down. If over is not 0, before is a sample from that much earlier, from which commit
// rates and the growth of lag are computed. Unreadable partitions are listed without numbers.
func factsOf(info, before *protocol.GroupInfo, over time.Duration) Facts {
	s, lag := info.Summary, manage.GroupLagOf(info.Partitions...)
	f := Facts{Group: s.Name, State: manage.GroupPhaseName(s.Phase), Generation: s.Epoch, Lag: lag.Messages, LagSeconds: lag.Seconds, Members: []MemberFacts{}, Partitions: []PartitionFacts{}}
	byID := make(map[uint64]int)
	for i := range info.Members {
		m := &info.Members[i]
		byID[m.Member] = len(f.Members)
		f.Members = append(f.Members, MemberFacts{Member: memberName(m.Member), Client: m.Client, Instance: m.Instance, Phase: manage.GroupPhaseName(m.Phase),
			Since: record.RFC3339(m.Since), SessionSeconds: float64(m.SessionMillis) / 1000, QuietSeconds: float64(m.QuietMillis) / 1000})
	}
	// Index the earlier sample by partition.
	earlier := make(map[protocol.Address]*protocol.GroupOwnership)
	if over > 0 {
		for i := range before.Partitions {
			p := &before.Partitions[i]
			if p.Lag == protocol.LagUnreadable {
				continue
			}
			earlier[protocol.Address{Topic: p.Topic, Partition: p.Partition}] = p
		}
	}
	// Describe each partition, and add it to its owner's totals.
	for i := range info.Partitions {
		p := &info.Partitions[i]
		at := PartitionFacts{Topic: p.Topic, Partition: p.Partition, End: &p.End, Lag: &p.Lag, LagSeconds: manage.GroupLagOf(*p).Seconds, Epoch: p.Epoch, Moving: p.Moving}
		if p.Lag == protocol.LagUnreadable {
			at.End, at.Lag, at.Problem = nil, nil, "it cannot be read"
			f.Partitions = append(f.Partitions, at)
			continue
		}
		if p.Committed != protocol.NoStop {
			at.Committed = &p.Committed
		}
		old := earlier[protocol.Address{Topic: p.Topic, Partition: p.Partition}]
		if old != nil && p.Committed != protocol.NoStop {
			at.Rate = rate(old, p, over)
		}
		if n, known := byID[p.Owner]; known {
			m := &f.Members[n]
			at.Owner, at.Client = &m.Member, m.Client
			m.Partitions++
			m.Lag += p.Lag
			m.LagSeconds = most(m.LagSeconds, at.LagSeconds)
			if old != nil {
				m.before += old.Lag
				m.Rate = sum(m.Rate, at.Rate)
			}
		}
		f.Partitions = append(f.Partitions, at)
	}
	mark(f.Members, over > 0)
	return f
}

// Problems returns why partitions of a group cannot be read, keyed by partition.
func Problems(ctx context.Context, cl *client.Client, info *protocol.GroupInfo) map[protocol.Address]error {
	problems := make(map[protocol.Address]error)
	var view *manage.Availability
	for i := range info.Partitions {
		p := &info.Partitions[i]
		if p.Lag != protocol.LagUnreadable {
			continue
		}
		if view == nil {
			view, _ = manage.AvailabilityOf(ctx, cl, "") // after an error, each partition is asked
		}
		if view.Skip(p.Topic, p.Partition) {
			problems[protocol.Address{Topic: p.Topic, Partition: p.Partition}] = view.Reason(p.Topic)
		} else if _, err := cl.Committed(ctx, info.Summary.Name, p.Topic, p.Partition); err != nil {
			problems[protocol.Address{Topic: p.Topic, Partition: p.Partition}] = err
		}
	}
	return problems
}

// skipRemoved moves the offsets of an earlier sample past the records that the log no longer has, so that a group which
// has jumped over them does not seem to have read them.
func skipRemoved(ctx context.Context, cl *client.Client, before, now *protocol.GroupInfo) {
	topics := make(map[string]protocol.TopicInfo)
	removedBelow := make(map[protocol.Address]uint64)
	for i := range now.Partitions {
		p := &now.Partitions[i]
		topic, described := topics[p.Topic]
		if !described {
			topic, _ = cl.DescribeTopic(ctx, p.Topic) // after an error, its offsets stay as they are
			topics[p.Topic] = topic
		}
		if int(p.Partition) < len(topic.Partitions) {
			start := topic.Partitions[p.Partition].Start
			removedBelow[protocol.Address{Topic: p.Topic, Partition: p.Partition}] = min(start, p.Committed)
		}
	}
	for i := range before.Partitions {
		p := &before.Partitions[i]
		p.Committed = max(position(p), removedBelow[protocol.Address{Topic: p.Topic, Partition: p.Partition}])
	}
}

// position returns a group's committed offset or, without one, the first retained offset.
func position(p *protocol.GroupOwnership) uint64 {
	if p.Committed == protocol.NoStop {
		return p.End - min(p.Lag, p.End)
	}
	return p.Committed
}

// rate returns the records committed per second between two samples. It can be negative after a seek.
func rate(old, now *protocol.GroupOwnership, over time.Duration) *float64 {
	r := (float64(now.Committed) - float64(position(old))) / over.Seconds()
	return &r
}

// sum adds two optional values, where nil means unknown. The result is nil only if both are.
func sum(a, b *float64) *float64 {
	if a == nil || b == nil {
		return most(a, b)
	}
	s := *a + *b
	return &s
}

// The marks of members, the most serious first.
const (
	markAbsent  = "absent"  // without a connection
	markQuiet   = "quiet"   // silent for over half its session timeout; heartbeats are due every third
	markGrowing = "growing" // its lag grew between two samples
	markSlow    = "slow"    // it has the largest lag, at least twice the average
)

// markHelp explains the marks.
const markHelp = "# Members that slow the group down\n" +
	"MARK is the first of these that applies.\n" +
	"absent: the member is disconnected, and is removed when its session expires.\n" +
	"quiet: it has been silent for more than half of its session. Heartbeats are sent every third of it.\n" +
	"growing: its lag has increased. This needs --over.\n" +
	"slow: it has the most lag, and at least twice the average of the members with partitions.\n"

// mark flags the members that slow their group down: those that are absent, have been quiet for half of their session,
// have a growing lag, or have the largest lag and at least twice the average. twice says that the group was sampled
// twice, so that growth is known.
func mark(list []MemberFacts, twice bool) {
	owners, totalLag, mostBehind := 0, uint64(0), -1
	for i := range list {
		m := &list[i]
		if m.Partitions == 0 {
			continue
		}
		owners++
		totalLag += m.Lag
		if mostBehind < 0 || m.Lag > list[mostBehind].Lag {
			mostBehind = i
		}
	}
	for i := range list {
		m := &list[i]
		switch {
		case m.Phase == manage.GroupPhaseName(protocol.GroupAbsent):
			m.Mark = markAbsent
		case m.QuietSeconds > m.SessionSeconds/2:
			m.Mark = markQuiet
		case twice && m.Lag > m.before:
			m.Mark = markGrowing
		case i == mostBehind && m.Lag > 0 && m.Lag*uint64(owners) >= 2*totalLag:
			m.Mark = markSlow
		}
	}
}

// advise adds hints to an error of a group's command, such as similar names if topic does not exist. Without a topic it
// returns the error unchanged.
func advise(ctx context.Context, c *cli.Call, cl *client.Client, topic string, err error) error {
	if err == nil || topic == "" {
		return err
	}
	return verb.Advise(ctx, c, cl, topic, err)
}
