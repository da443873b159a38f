package cluster

import (
	"cmp"
	"context"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"syscall"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/leadercall"
	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/replica"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/nodeop"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/diskwatch"
)

// Bounds of one step of a comparison.
const (
	verifyRounds = 16                     // digests from each replica
	verifyTime   = 500 * time.Millisecond // after which no further round starts
	digestTime   = 3 * time.Second        // for one answer
	catchUpTime  = time.Second            // for a replica to reach the index that is asked for

	framesTime   = catchUpTime + diskwatch.BlockedAfter + 2*blockedCheck // for an answer that may meet a blocked read
	blockedCheck = 100 * time.Millisecond
)

// digestRequest asks for the commit index, and optionally for frames or checkpoints.
type digestRequest struct {
	ID          meta.PartitionID `json:"id"`
	Replica     uint64           `json:"replica"`
	From        uint64           `json:"from,omitempty"` // 0 = no frames
	To          uint64           `json:"to,omitempty"`
	Wait        bool             `json:"wait,omitempty"`
	Checkpoints bool             `json:"checkpoints,omitempty"`
	Wanted      *replica.Wanted  `json:"wanted,omitempty"` // asks for Lacks
}

type digestReply struct {
	Lacks       bool              `json:"lacks,omitempty"`
	Commit      uint64            `json:"commit"`
	Last        uint64            `json:"last,omitempty"`
	Removed     bool              `json:"removed,omitempty"`
	Compacted   int64             `json:"compacted,omitempty"` // size of the segment, if it is compacted
	Segment     indexRange        `json:"segment,omitzero"`    // of that segment
	Frames      frameSums         `json:"frames,omitempty"`
	Checkpoints map[uint64]uint64 `json:"checkpoints,omitempty"`
}

// indexRange is the first and the last index of a segment.
type indexRange struct {
	First uint64 `json:"first"`
	Last  uint64 `json:"last"`
}

// sameVersion reports whether two replicas have compacted a segment to the same result, in which case their frames must
// be identical. It compares the segments' sizes, and also their boundaries, because merged segments can have equal
// sizes.
func (r *digestReply) sameVersion(other *digestReply) bool {
	return r.Compacted == other.Compacted && r.Segment == other.Segment
}

// frameSums is a list of (index u64 | sum u64 | size u32) by rising index; see replica.FrameSum.
type frameSums []byte

const frameSumSize = 20

// first decodes the first entry of a list that is not empty.
func (s frameSums) first() replica.FrameSum {
	return replica.FrameSum{Index: binary.BigEndian.Uint64(s), Sum: binary.BigEndian.Uint64(s[8:]), Size: binary.BigEndian.Uint32(s[16:])}
}

// with returns the list with one frame's entry appended.
func (s frameSums) with(f replica.FrameSum) frameSums {
	return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint64(s, f.Index), f.Sum), f.Size)
}

// serveDigest answers a digestRequest about one of this node's replicas, for millrace cluster verify and for the checks
// before a rebuild. The reply has the commit index and, as requested, whether certain frames are lacking, the hashes of
// a range of frames, or the hashes of the checkpoints. Damage is returned as protocol.Corrupt.
func (n *Node) serveDigest(ctx context.Context, _ meta.NodeID, request []byte) ([]byte, error) {
	var q digestRequest
	if json.Unmarshal(request, &q) != nil {
		return nil, errMalformed
	}
	g := n.raft.Group(q.ID)
	if g == nil || g.Status().Self != q.Replica {
		return nil, &protocol.Error{Code: protocol.UnknownPartition, Detail: "its node has not opened it"}
	}
	s := g.Status()
	// With Wait, a replica that is slightly behind gets time to commit the requested frames.
	for end := time.Now().Add(catchUpTime); q.Wait && s.Commit < q.From && time.Now().Before(end) && concurrent.Sleep(ctx, leadercall.Pause) == nil; {
		s = g.Status()
	}
	if s.Stopped {
		return nil, &protocol.Error{Code: protocol.Corrupt, Detail: s.Err.Error()}
	}
	if err := g.BlockedRead(); err != nil {
		return nil, &protocol.Error{Code: protocol.Corrupt, Detail: err.Error()}
	}
	r := digestReply{Commit: s.Commit}
	var err error
	if q.Wanted != nil {
		r.Lacks, err = unlessBlocked(ctx, g, func() (bool, error) { return g.Lacks(*q.Wanted), nil })
	} else if q.From != 0 && q.From <= s.Commit {
		var d replica.Digest
		d, err = unlessBlocked(ctx, g, func() (replica.Digest, error) { return g.Digest(q.From, min(q.To, s.Commit)) })
		r.Last, r.Removed, r.Compacted = d.Last, d.Removed, d.Compacted.Size
		r.Segment = indexRange{d.Compacted.First, d.Compacted.Last}
		for _, f := range d.Frames {
			r.Frames = r.Frames.with(f)
		}
	} else if q.Checkpoints {
		if err := n.checkCheckpoints(g); err != nil {
			return nil, &protocol.Error{Code: protocol.Corrupt, Detail: err.Error()}
		}
		r.Checkpoints, err = g.CheckpointSums()
	}
	if _, corrupt := errors.AsType[*storage.CorruptError](err); corrupt || diskwatch.IsReadError(err) || errors.Is(err, syscall.EIO) {
		return nil, &protocol.Error{Code: protocol.Corrupt, Detail: err.Error()}
	} else if err != nil {
		return nil, &protocol.Error{Code: protocol.StorageFailed, Detail: err.Error()}
	}
	return json.Marshal(r)
}

// unlessBlocked runs read on another goroutine and returns its result, but gives up if the replica's disk blocks or ctx
// ends. The blocked goroutine then stays behind. serveDigest refuses further requests while a read is blocked, so such
// goroutines do not pile up.
func unlessBlocked[T any](ctx context.Context, g *replica.Group, read func() (T, error)) (T, error) {
	var result, none T
	done := make(chan error, 1)
	go func() {
		var err error
		result, err = read()
		done <- err
	}()
	for {
		select {
		case err := <-done:
			return result, err
		case <-ctx.Done():
			return none, ctx.Err()
		case <-time.After(blockedCheck):
			if err := g.BlockedRead(); err != nil {
				return none, err
			}
		}
	}
}

// answer is the digest of one replica.
type answer struct {
	digestReply
	client string
}

// Verify implements adminwire.Admin. It compares the replicas' frames by their hashes, one range at a time, and then
// their checkpoints. One call does a bounded amount of work, and sets Next if the client has to continue. It needs no
// leader, because committed frames are final on every replica.
func (n *Node) Verify(ctx context.Context, topic string, m *adminwire.VerifyRequest) (*adminwire.Comparison, error) {
	id, replicas, err := n.replicasToCompare(ctx, topic, m)
	if err != nil {
		return nil, err
	}
	c := &adminwire.Comparison{Topic: topic, Partition: id.Partition, Commit: m.To}
	var all []int
	for i, r := range replicas {
		all = append(all, i)
		c.Replicas = append(c.Replicas, adminwire.Compared{Node: r.Node.String(), Client: cmp.Or(n.member(r.Node).Client, r.Node.String()), Replica: r.ID})
	}
	// ask returns the answers of the replicas without a problem, and records new problems.
	ask := func(q digestRequest) []*answer {
		answers := make([]*answer, len(replicas))
		concurrent.Each(all, len(all), func(i int) {
			if c.Replicas[i].Problem == "" {
				answers[i] = n.askDigest(ctx, replicas[i], q, &c.Replicas[i])
			}
		})
		return slices.DeleteFunc(answers, func(a *answer) bool { return a == nil })
	}
	// The first call fixes the end of the comparison at the highest commit index. Later calls pass it back as To.
	if m.To == 0 {
		for _, a := range ask(digestRequest{ID: id}) {
			c.Commit = max(c.Commit, a.Commit)
		}
	}
	from, end := max(m.From, 1), time.Now().Add(verifyTime)
	for round := 1; from <= c.Commit && c.Difference == nil && c.Next == 0; round++ {
		answers := ask(digestRequest{ID: id, From: from, To: c.Commit, Wait: m.Wait})
		if len(answers) < min(2, len(replicas)) { // too few replicas are left to compare
			break
		}
		// Continue after the compared range. If this call has used up its rounds or its time, leave the rest to the client.
		if from = compareFrames(c, answers) + 1; from <= c.Commit && c.Difference == nil && (round == verifyRounds || time.Now().After(end)) {
			c.Next = from
		}
	}
	if from > c.Commit && c.Difference == nil {
		compareCheckpoints(c, ask(digestRequest{ID: id, Checkpoints: true}))
	}
	c.Judge()
	if c.Difference != nil {
		n.log.Error("replicas differ", "topic", topic, "partition", id.Partition, "index", c.Difference.Index, "versions", fmt.Sprint(c.Difference.Versions))
	}
	return c, ctx.Err()
}

// replicasToCompare returns the group that a request names, and its replicas. An empty topic means the metadata group.
// Only the first request of a comparison brings this node's metadata up to date.
func (n *Node) replicasToCompare(ctx context.Context, topic string, m *adminwire.VerifyRequest) (id meta.PartitionID, replicas []meta.Replica, err error) {
	if leader, _ := n.Leader(meta.Group); leader != 0 && m.From == 0 {
		brief, cancel := context.WithTimeout(ctx, n.options.ElectionTimeout)
		_ = n.Sync(brief) // without a metadata quorum the local copy has to do
		cancel()
	}
	return n.findGroup(topic, m.Partition)
}

// askDigest sends q to a replica and returns its answer. If there is no usable answer, it returns nil and writes the
// reason to result.Problem.
func (n *Node) askDigest(ctx context.Context, r meta.Replica, q digestRequest, result *adminwire.Compared) *answer {
	limit := digestTime
	if q.From != 0 {
		limit = framesTime
	}
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	q.Replica = r.ID
	reply, err := leadercall.Send[digestReply](ctx, n.net.Call, r.Node, nodeop.Digest, q)
	a := &answer{client: result.Client, digestReply: reply}
	switch {
	case err != nil && !n.net.Up(r.Node):
		result.Problem = "its node is down"
	case err != nil && ctx.Err() != nil:
		result.Problem = fmt.Sprintf("its node did not answer within %s", limit)
	case err != nil:
		result.Problem, result.Damaged = fmt.Sprintf("%.300s", cmp.Or(protocol.AsError(err).Detail, err.Error())), errors.Is(err, protocol.Corrupt)
	case a.Commit < q.From:
		result.Problem = fmt.Sprintf("it is behind, at index %d of %d", a.Commit, q.To)
	case a.Last < q.From || len(a.Frames)%frameSumSize != 0:
		result.Problem = "its digest is malformed"
	default:
		return a
	}
	return nil
}

// compareFrames compares digests that start at the same index as far as all of them reach, and returns that index.
//
// Replicas with the same version of a segment must have the same frames. Between different versions, only frames that
// compaction has left unchanged on both sides are comparable.
func compareFrames(c *adminwire.Comparison, answers []*answer) (last uint64) {
	last = slices.MinFunc(answers, func(a, b *answer) int { return cmp.Compare(a.Last, b.Last) }).Last
	holders := slices.DeleteFunc(slices.Clone(answers), func(a *answer) bool { return a.Removed })
	// frames has each holder's frame at the current index, or the zero value if the holder lacks it.
	frames := make([]replica.FrameSum, len(holders))
	canCompare := func(i, j int) bool {
		return holders[i].sameVersion(&holders[j].digestReply) || frames[i].Size != 0 && frames[i].Size == frames[j].Size
	}
	for len(holders) > 1 {
		// Find the lowest index that any holder still has, and take the holders' frames there.
		index := last + 1
		for _, a := range holders {
			if len(a.Frames) > 0 {
				index = min(index, a.Frames.first().Index)
			}
		}
		if index > last {
			break
		}
		for i, a := range holders {
			frames[i] = (replica.FrameSum{})
			if len(a.Frames) > 0 && a.Frames.first().Index == index {
				frames[i], a.Frames = a.Frames.first(), a.Frames[frameSumSize:]
			}
		}
		// Compare each pair of those frames.
		skipped := false
		for i := range holders {
			for j := range i {
				if !canCompare(i, j) {
					skipped = true
				} else if frames[i] != frames[j] {
					c.Difference = &adminwire.Difference{Index: index, Versions: versions(holders, func(k int) (uint64, bool) {
						return frames[k].Sum, canCompare(k, i) || canCompare(k, j)
					})}
					return last
				}
			}
		}
		if skipped {
			c.Skipped++
		} else {
			c.Frames++
		}
	}
	return last
}

// compareCheckpoints compares the hashes of the checkpoints that several replicas have for the same index. It records
// the first difference in c, and counts the checkpoints that matched. A checkpoint that only one replica has is not
// counted, since nothing was compared.
func compareCheckpoints(c *adminwire.Comparison, answers []*answer) {
	copies := map[uint64]int{}
	for _, a := range answers {
		for index := range a.Checkpoints {
			copies[index]++
		}
	}
	for _, index := range slices.Sorted(maps.Keys(copies)) {
		found := versions(answers, func(i int) (uint64, bool) {
			sum, has := answers[i].Checkpoints[index]
			return sum, has
		})
		if len(found) > 1 {
			c.Difference = &adminwire.Difference{Index: index, Checkpoint: true, Versions: found}
			return
		}
		if copies[index] > 1 {
			c.Checkpoints++
		}
	}
}

// versions groups the replicas' addresses by the hash that sumOf gives for each, to show the operator which replicas
// agree. The largest group comes first. A replica for which sumOf returns false is left out.
func versions(answers []*answer, sumOf func(i int) (uint64, bool)) (groups [][]string) {
	var sums []uint64
	for i, a := range answers {
		sum, has := sumOf(i)
		if !has {
			continue
		}
		if !slices.Contains(sums, sum) {
			sums, groups = append(sums, sum), append(groups, nil)
		}
		at := slices.Index(sums, sum)
		groups[at] = append(groups[at], a.client)
	}
	slices.SortStableFunc(groups, func(a, b []string) int { return len(b) - len(a) })
	return groups
}
