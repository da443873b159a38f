package adminwire

import (
	"context"
	"encoding/json"
	"slices"
)

// VerifyRequest asks for one step of a comparison of the replicas of a partition of the key's topic or, without a key,
// of the metadata group. With steps, no request takes long and nodes keep no state.
//
//wire:message name=ClusterVerify,label=CLUSTER_VERIFY
type VerifyRequest struct {
	Partition uint32
	From      uint64 // first index of the step; 0 = the start of the log
	To        uint64 // last index of the comparison; 0 = the highest commit index among the replicas
	Wait      bool   // wait briefly for lagging replicas to catch up
}

// Verdict is the result of comparing the replicas of a partition.
type Verdict string

// The verdicts.
const (
	Equal      Verdict = "equal"
	Single     Verdict = "single"     // there is one replica, and its frames are readable
	Incomplete Verdict = "incomplete" // no difference was found, but a replica or some frames could not be compared
	Unreadable Verdict = "damaged"    // a replica has frames that cannot be read
	Different  Verdict = "different"
)

// Comparison is the result for one partition. As the reply to CLUSTER_VERIFY it covers one step.
type Comparison struct {
	Topic       string      `json:"topic,omitempty"` // empty for the metadata group
	Partition   uint32      `json:"partition"`
	Verdict     Verdict     `json:"result"`
	Commit      uint64      `json:"commit"`         // the comparison ends at this index
	Frames      uint64      `json:"frames"`         // compared between at least two replicas
	Skipped     uint64      `json:"frames_skipped"` // not comparable, because the replicas hold different compactions of them
	Checkpoints int         `json:"checkpoints"`    // compared between at least two replicas
	Replicas    []Compared  `json:"replicas"`
	Difference  *Difference `json:"difference,omitempty"`
	Next        uint64      `json:"next,omitempty"` // where the next step starts; 0 = done
}

// Compared is one replica in a Comparison.
type Compared struct {
	Node    string `json:"node"`   // id
	Client  string `json:"client"` // the node's client address
	Replica uint64 `json:"replica"`
	Problem string `json:"problem,omitempty"` // why it was not compared to the end
	Damaged bool   `json:"damaged,omitempty"`
}

// Difference is the first place where replicas disagree.
type Difference struct {
	Index      uint64     `json:"index"`
	Checkpoint bool       `json:"checkpoint,omitempty"` // the frames are equal, and the checkpoints of this index are not
	Versions   [][]string `json:"versions"`             // client addresses of the nodes that agree, largest group first
}

// verifyReply is the result of the step.
//
//wire:message name=ClusterVerifyReply,label=CLUSTER_VERIFY reply
type verifyReply struct {
	JSON string // a partition as millrace cluster verify -o json prints it; if it has next, ask again from there up to its commit
}

// AppendTo appends the message to dst.
func (m *Comparison) AppendTo(dst []byte) []byte {
	b, err := json.Marshal(m)
	if err != nil {
		panic(err) // strings and numbers only
	}
	return (&verifyReply{string(b)}).AppendTo(dst)
}

// Decode reads the message from src.
func (m *Comparison) Decode(src []byte) error {
	var reply verifyReply
	if err := reply.Decode(src); err != nil {
		return err
	}
	*m = Comparison{}
	return json.Unmarshal([]byte(reply.JSON), m)
}

// Judge sets the verdict from the other fields. The worst result wins: a difference, then a damaged replica, then
// anything that could not be compared.
func (m *Comparison) Judge() {
	switch {
	case m.Difference != nil:
		m.Verdict = Different
	case slices.ContainsFunc(m.Replicas, func(r Compared) bool { return r.Damaged }):
		m.Verdict = Unreadable
	case m.problems() > 0, m.Skipped > 0:
		m.Verdict = Incomplete
	case len(m.Replicas) == 1:
		m.Verdict = Single
	default:
		m.Verdict = Equal
	}
}

func (m *Comparison) problems() (n int) {
	for _, r := range m.Replicas {
		if r.Problem != "" {
			n++
		}
	}
	return n
}

// add extends the comparison by the result of its next step. A replica that has joined meanwhile was not compared from
// the start, which is noted as its problem. A replica's earlier problem is kept, unless it is now found damaged.
// Replicas that have left the partition are dropped.
func (m *Comparison) add(step *Comparison) {
	for i := range step.Replicas {
		r := &step.Replicas[i]
		switch at := slices.IndexFunc(m.Replicas, func(old Compared) bool { return old.Replica == r.Replica }); {
		case at < 0:
			r.Problem = "was added during the comparison"
		case m.Replicas[at].Problem != "" && !r.Damaged:
			*r = m.Replicas[at]
		}
	}
	m.Frames, m.Skipped, m.Checkpoints = m.Frames+step.Frames, m.Skipped+step.Skipped, m.Checkpoints+step.Checkpoints
	m.Replicas, m.Difference, m.Next = step.Replicas, step.Difference, step.Next
	m.Judge()
}

// Verify compares the replicas of a partition, or of the metadata group if topic is empty, up to the index that is
// committed when it starts. ask sends one CLUSTER_VERIFY request. The comparison goes in steps, so that no request
// takes long. A step in which a further replica could not be compared is tried once more, and once a replica has a
// problem, later steps no longer wait for lagging ones.
func Verify(ctx context.Context, partition uint32, ask func(context.Context, *VerifyRequest) (*Comparison, error)) (*Comparison, error) {
	var all *Comparison
	request, known := VerifyRequest{Partition: partition, Wait: true}, 0
	for {
		step, err := ask(ctx, &request)
		// A further replica could not be compared. A slow disk or a restart gets a second chance.
		if err == nil && step.Verdict == Incomplete && step.problems() > known {
			step, err = ask(ctx, &request)
		}
		if err != nil {
			return nil, err
		}
		if all == nil {
			all = step
		} else {
			all.add(step)
		}
		if step.Next == 0 {
			return all, nil
		}
		known = all.problems()
		request.From, request.To, request.Wait = step.Next, step.Commit, known == 0
	}
}
