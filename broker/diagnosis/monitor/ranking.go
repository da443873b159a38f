package monitor

import (
	"cmp"
	"maps"
	"slices"
	"strings"

	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/broker/diagnosis/health"
	"github.com/millrace-mq/millrace/protocol/access"
)

// For an overview, each node ranks its queues and groups by urgency and offers the first few. It also sends a census, a
// count of all that need attention, so that the overview can say how many it does not list.

// ranked is a queue with its backlog, or a group with its lag in a topic, in the partitions of one node.
type ranked struct {
	ref
	Size    uint64
	Urgency int    // of the diagnosis of those partitions
	Group   []byte `json:",omitempty"` // the exact name of a group
}

func byUrgency(a, b ranked) int {
	return cmp.Or(cmp.Compare(b.Urgency, a.Urgency), cmp.Compare(b.Size, a.Size), cmp.Compare(a.Topic, b.Topic), cmp.Compare(a.Name, b.Name))
}

func (r *ranked) groupName() string { return cmp.Or(string(r.Group), r.Name) }

// fingerprint returns a number that is the same for a queue or group on all nodes, so that their reports can be
// matched. A group has no ID, so its name is hashed.
func (r *ranked) fingerprint() uint64 {
	if r.ID == (health.QueueKey{}) {
		return xxhash.Sum64String(r.groupName())
	}
	return r.ID.Topic*0x9E3779B97F4A7C15 + uint64(r.ID.Generation)
}

// maxCensus bounds the fingerprints that a node sends of each kind. Beyond it, a cluster's count is a lower bound.
const maxCensus = 2000

// census counts the queues or groups that need attention. Several nodes may report the same one.
type census struct {
	Count        int
	Fingerprints []uint64 `json:",omitempty"` // sorted
}

// add merges another node's count. The fingerprints keep a queue or group that both nodes report from counting twice.
func (c *census) add(o census) {
	c.Fingerprints = append(c.Fingerprints, o.Fingerprints...)
	slices.Sort(c.Fingerprints)
	c.Fingerprints = slices.Compact(c.Fingerprints)
	c.Count = max(c.Count, o.Count, len(c.Fingerprints))
}

// beyond returns how many of the counted queues or groups are not among the candidates, for the overview's line about
// the unlisted ones.
func (c *census) beyond(candidates []ranked) int {
	n := c.Count
	for i := range candidates {
		if _, counted := slices.BinarySearch(c.Fingerprints, candidates[i].fingerprint()); counted || candidates[i].Urgency > 0 {
			n--
		}
	}
	return max(n, 0)
}

// offer returns a node's candidates for an overview: the first entries of the ranked list whose topic and name the user
// may describe. all counts every such entry that needs attention, including those that are not offered.
func offer(list []ranked, visible Visible) (first []ranked, all census) {
	urgent := make([]uint64, 0, len(list))
	for _, r := range list {
		if !visible(access.ResourceTopic, r.Topic) || !visible(access.ResourceGroup, r.Name) {
			continue
		}
		if r.Urgency > 0 {
			urgent = append(urgent, r.fingerprint())
		}
		if len(first) < offered {
			r.Name = strings.ToValidUTF8(r.Name, "\uFFFD") // the same from every node
			first = append(first, r)
		}
	}
	all.add(census{Fingerprints: urgent})
	all.Fingerprints = all.Fingerprints[:min(all.Count, maxCensus)]
	return first, all
}

// mostUrgent merges the entries that several nodes or topics have for the same queue or group, by adding their sizes
// and taking the highest urgency. It returns the n most urgent.
func mostUrgent(list []ranked, n int) []ranked {
	sums := map[uint64]ranked{}
	for _, r := range list {
		other := sums[r.fingerprint()]
		r.Size, r.Urgency = r.Size+other.Size, max(r.Urgency, other.Urgency)
		sums[r.fingerprint()] = r
	}
	return slices.SortedFunc(maps.Values(sums), byUrgency)[:min(len(sums), n)]
}
