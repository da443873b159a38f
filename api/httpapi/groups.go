package httpapi

import (
	"errors"
	"net/http"
	"slices"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/diagnosis/activity"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
)

type groupSummary struct {
	Name        string                  `json:"name"`
	State       string                  `json:"state" enum:"empty,gathering,reconciling,stable"`
	MemberCount uint32                  `json:"member_count"`
	Topics      []string                `json:"topics"`
	Lag         uint64                  `json:"lag" doc:"At most this many messages wait, in all partitions. Compacted messages, and those meant for a queue, count too."`
	LagSeconds  float64                 `json:"lag_seconds" doc:"Of the partition that is furthest behind."`
	Unreadable  int                     `json:"partitions_unreadable,omitzero" doc:"Partitions that the lag leaves out."`
	Activity    *activity.GroupActivity `json:"activity,omitzero" doc:"In a list with activity=true."`
	binaryName
}

type group struct {
	groupSummary
	Members    []groupMember    `json:"members"`
	Partitions []groupPartition `json:"partitions"`
	Incomplete bool             `json:"incomplete,omitzero" doc:"Topics may be missing, because the leader of a partition does not answer."`
}

type groupMember struct {
	ID         id      `json:"id"`
	Instance   string  `json:"instance,omitzero"`
	Client     string  `json:"client"`
	State      string  `json:"state" doc:"stable, absent, revoking or waiting."`
	Since      instant `json:"since"`
	Partitions uint32  `json:"partitions" doc:"That it owns."`
}

type groupPartition struct {
	Topic      string   `json:"topic"`
	Partition  uint32   `json:"partition"`
	Owner      id       `json:"owner,omitzero" doc:"The member's id."`
	Moving     bool     `json:"moving"`
	Committed  *uint64  `json:"committed,omitzero" doc:"Absent if the group never committed."`
	End        uint64   `json:"end"`
	Lag        *uint64  `json:"lag,omitzero" doc:"Absent if the partition cannot be read."`
	LagSeconds *float64 `json:"lag_seconds,omitzero" doc:"Between the committed and the newest message."`
}

// groupOf converts the broker's description of a group to the JSON response. It adds up the lag of the partitions, and
// omits the offsets of a partition that cannot be read.
func groupOf(name string, info *protocol.GroupInfo) group {
	lag := manage.GroupLagOf(info.Partitions...)
	g := group{groupSummary: groupSummary{Name: name, binaryName: binaryNameOf(name), State: manage.GroupPhaseName(info.Summary.Phase), MemberCount: info.Summary.Members,
		Topics: []string{}, Lag: lag.Messages, LagSeconds: valueOr(lag.Seconds, 0), Unreadable: lag.Unreadable},
		Members: []groupMember{}, Partitions: []groupPartition{}}
	for _, m := range info.Members {
		g.Members = append(g.Members, groupMember{id(m.Member), m.Instance, m.Client, manage.GroupPhaseName(m.Phase), instant(m.Since), m.Owned})
	}
	for _, p := range info.Partitions {
		one := groupPartition{Topic: p.Topic, Partition: p.Partition, Owner: id(p.Owner), Moving: p.Moving, End: p.End, Lag: known(p.Lag)}
		if one.Lag != nil {
			one.Committed, one.LagSeconds = known(p.Committed), manage.GroupLagOf(p).Seconds
		}
		g.Partitions, g.Topics = append(g.Partitions, one), append(g.Topics, p.Topic)
	}
	g.Topics = slices.Compact(g.Topics)
	return g
}

func noGroup(name string) error {
	return refuse(http.StatusNotFound, protocol.UnknownSubscription, "group %q has no members and no offsets", name)
}

// getGroup describes a group, and answers 404 for one without members or offsets. The response says if topics may be
// missing because a leader does not answer.
func getGroup(a admin, in *groupPath) (group, error) {
	info, err := manage.DescribeGroup(a.ctx, a.Client, in.Group)
	if errors.Is(err, manage.ErrEmptyGroup) {
		err = noGroup(in.Group)
	}
	g := groupOf(in.Group, &info)
	g.Incomplete = err == nil && a.groupsIncomplete()
	return g, err
}

func (a admin) groupsIncomplete() bool { return manage.GroupsIncomplete(a.ctx, a.Client) }

type listGroupsInput struct {
	page
	nameFilter
	Topic string `query:"topic" doc:"Only groups that read this topic."`
	activityChoice
}

type groupList struct {
	Groups     []groupSummary `json:"groups"`
	Incomplete bool           `json:"incomplete,omitzero" doc:"Groups or their topics may be missing, because the leader of a partition does not answer."`
	paged
}

// listGroups returns a page of groups. The broker's list has only names, so each group is described separately. With a
// filter, a page also ends after maxNames such requests, and can then be empty.
func listGroups(a admin, in *listGroupsInput) (groupList, error) {
	out := groupList{Groups: []groupSummary{}, Incomplete: a.groupsIncomplete()}
	after, err := in.afterName()
	if err != nil {
		return out, err
	}
	ask, reply := protocol.TopicList{After: after}, protocol.GroupListReply{More: true}
	if in.Contains == "" && in.Topic == "" {
		ask.Limit = in.Limit + 1 // one more tells whether the page is the last
	}
	for examined := 0; reply.More; {
		if err := a.Ask(a.ctx, protocol.OpGroupList, "", &ask, &reply); err != nil {
			return out, err
		}
		// An empty page ends the list, whatever it claims.
		reply.More = reply.More && len(reply.Items) > 0
		for _, line := range reply.Items {
			// Next is set to the group before this one, which is where the next page starts if this group does not fit.
			out.Next, ask.After = nameCursor(ask.After), line.Name
			if !in.matches(line.Name) {
				continue
			}
			if examined++; examined > a.maxNames {
				return out, nil
			}
			info, err := a.DescribeGroup(a.ctx, line.Name)
			if err != nil {
				return out, err
			}
			g := groupOf(line.Name, &info)
			if in.Topic != "" && !slices.Contains(g.Topics, in.Topic) {
				continue
			}
			if len(out.Groups) == int(in.Limit) {
				return out, nil
			}
			if in.Activity {
				if g.Activity, err = a.explainGroup(line.Name); err != nil {
					return out, err
				}
			}
			out.Groups = append(out.Groups, g.groupSummary)
		}
	}
	out.Next = ""
	return out, nil
}

// deleteGroup deletes a group's offsets, and answers 404 if it had none.
func deleteGroup(a admin, in *groupPath) (noContent, error) {
	var n int
	var err error
	if a.scope == nil {
		n, err = manage.DeleteGroup(a.ctx, a.Client, in.Group)
	} else { // the retries of manage.DeleteGroup would replace the caller's binding
		n, err = a.DeleteGroup(a.ctx, in.Group)
	}
	if err == nil && n == 0 {
		err = noGroup(in.Group)
	}
	return noContent{}, err
}

type seekInput struct {
	groupPath
	partitionChoice
	Topic   string    `json:"topic" required:"yes"`
	To      *position `json:"to"`
	Offsets []uint64  `json:"offsets" range:"1-1024" doc:"Instead of to: one offset for each chosen partition, such as those of a preview."`
	Preview bool      `query:"preview" json:"preview" doc:"Report without changing anything."`
	AtMost  *uint64   `query:"at_most" json:"at_most" doc:"The repeated_at_most of a preview. If more messages would be read again by now, the request fails with FENCED."`
}

type seekResult struct {
	Partitions []seekPartition `json:"partitions"`
	Repeated   uint64          `json:"repeated_at_most" doc:"At most this many messages are read again."`
	Skipped    uint64          `json:"skipped_at_most" doc:"At most this many messages are skipped."`
	Time       string          `json:"time,omitzero" doc:"The time that the position was understood as, in UTC. Absent if the position is no time."`
}

type seekPartition struct {
	Partition uint32  `json:"partition"`
	Before    *uint64 `json:"before,omitzero" doc:"Absent if the group had never committed."`
	After     uint64  `json:"after"`
}

// seekGroup moves a group's committed offsets in one topic: all to the same position, or each to its own offset.
func seekGroup(a admin, in *seekInput) (seekResult, error) {
	if (in.To == nil) == (in.Offsets == nil) {
		return seekResult{}, badRequest(`give either "to" or "offsets"`)
	}
	partitions, err := a.partitions(in.Topic, in.partitionChoice)
	if err != nil {
		return seekResult{}, err
	}
	if in.To == nil && len(in.Offsets) != len(partitions) {
		return seekResult{}, badRequest(`"offsets": has %s for %s`, display.Count(len(in.Offsets), "item"), display.Count(len(partitions), "partition"))
	}
	to := make([]protocol.OffsetsItem, len(partitions))
	now := a.now()
	for i, n := range partitions {
		to[i].Partition = n
		if in.To != nil {
			to[i].Position = in.To.at(now)
		} else {
			to[i].Position = protocol.At(in.Offsets[i])
		}
	}
	seek, err := manage.PreviewSeek(a.ctx, a.Client, in.Group, in.Topic, to)
	if err == nil && in.AtMost != nil {
		repeated, _ := seek.Distance()
		err = manage.CheckConfirmed(*in.AtMost, repeated)
	}
	if err == nil && !in.Preview {
		err = seek.Apply(a.ctx, a.Client)
	}
	if err != nil {
		return seekResult{}, err
	}
	out := seekResult{Partitions: make([]seekPartition, len(seek.Moves))}
	out.Repeated, out.Skipped = seek.Distance()
	if in.To != nil {
		out.Time = manage.TimeOf(in.To.at(now))
	}
	for i, it := range seek.Moves {
		out.Partitions[i] = seekPartition{it.Partition, known(it.Before), it.After}
	}
	return out, nil
}
