package flow

import (
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Placement is what only the leader of a job knows about its steps.
type Placement struct {
	Home     txn.Target // the partition of the job
	StayHome bool       // a batch waits for the steps, so their keys do not choose their partitions

	// RouteSideSteps exempts from StayHome the successors that name a key, other than the one that the handle follows.
	RouteSideSteps bool

	Key          []byte        // for the steps without one; may be nil
	KeylessParts bool          // the parts of a batch do not get Key, but its callback does
	KeyPartition uint32        // of Key
	Lane         protocol.Lane // for the steps with the normal priority

	// Steps without a key in the topics of PartitionsElsewhere get KeyElsewhere, and move to that partition. The other
	// fields apply only to the job's own topic.
	KeyElsewhere        []byte
	PartitionsElsewhere map[string]uint32

	// MustInherit refuses steps that cannot be given Key or Lane because of an application's codec. Otherwise they
	// inherit nothing.
	MustInherit bool
}

// Changes reports whether Apply may alter the steps in outputs: they inherit a key or a priority, or some must be moved
// back to the job's partition. If not, the caller can skip rebuilding their frames.
func (p *Placement) Changes(outputs []txn.Output, e *Ending) bool {
	leavesHome := func(s txn.Output) bool { return s.Target.Topic == p.Home.Topic && s.Target != p.Home }
	inherits := p.Key != nil || p.Lane != protocol.LaneNormal || len(p.PartitionsElsewhere) > 0
	if inherits && !p.MustInherit {
		inherits = !slices.ContainsFunc(outputs, hasCodec) && !hasCodec(txn.Output{Frames: e.Callback})
	}
	return inherits || p.StayHome && slices.ContainsFunc(outputs, leavesHome)
}

// hasCodec reports whether an output has a frame whose messages only the application can read.
func hasCodec(s txn.Output) bool {
	for f, rest := protocol.Frame(nil), s.Frames; len(rest) > 0; {
		f, rest = txn.CutFrame(rest)
		if it := protocol.Records(f); !it.Next() {
			return true
		}
	}
	return false
}

// Apply gives a job's steps the key and priority that they inherit, moves them to the partitions where they must run,
// and returns the new outputs, which are the frames for each partition. It updates e too: a batch's callback is placed
// likewise, and for successors e.Output names the new output of the last one, which the flow follows. The outputs must
// have been verified.
//
// Errors: BadRequest, TooLarge.
func (p *Placement) Apply(outputs []txn.Output, e *Ending) ([]txn.Output, error) {
	if e.Kind == KindBatch {
		callback, _, err := p.rebuild([]txn.Output{{Target: p.Home, Frames: e.Callback}})
		if err != nil {
			return nil, err
		}
		e.Callback = callback[0].Frames
		ofParts := *p
		if p.KeylessParts {
			ofParts.Key = nil
		}
		parts, _, err := ofParts.rebuild(outputs)
		return parts, err
	}
	followedLast := slices.Concat(outputs[:e.Output], outputs[e.Output+1:], outputs[e.Output:e.Output+1])
	placed, last, err := p.rebuild(followedLast)
	if err != nil {
		return nil, err
	}
	e.Output = outputOf(placed, last)
	return placed, nil
}

// rebuild passes every step of the outputs through place, and encodes the results as new outputs. It also returns the
// partition of the last step. It fails if a step could not be read, as with an application's own codec.
func (p *Placement) rebuild(outputs []txn.Output) (placed []txn.Output, last txn.Target, err error) {
	b := txn.Builder{Flow: true}
	remaining := Messages(outputs...)
	for _, s := range outputs {
		for f, rest := protocol.Frame(nil), s.Frames; len(rest) > 0; {
			f, rest = txn.CutFrame(rest)
			for it := protocol.Records(f); it.Next(); {
				step := Step{Prelude: f.Prelude(), Key: it.Record.Key}
				remaining--
				last = p.place(&step, s.Target, remaining == 0)
				if err := b.Add(last, step.Prelude, step.Key, it.Record.Value, it.Record.Headers); err != nil {
					return nil, last, err
				}
			}
		}
	}
	placed = b.Outputs()
	if Messages(placed...) != Messages(outputs...) {
		return nil, last, Refusal("steps must be plain messages, without an application's codec")
	}
	return placed, last, nil
}

// place gives a step the priority and key that it inherits, and returns its partition. A step of
// a batch normally stays in the batch's partition. With RouteSideSteps, one that has its own key and is not followed by
// the flow goes where its worker has sent it.
func (p *Placement) place(s *Step, to txn.Target, followed bool) txn.Target {
	if to.Topic != p.Home.Topic {
		if partition, inherits := p.PartitionsElsewhere[to.Topic]; inherits && s.Key == nil {
			s.Key, to.Partition = p.KeyElsewhere, partition
		}
		return to
	}
	if s.Prelude.EffectiveLane() == protocol.LaneNormal && p.Lane != protocol.LaneNormal {
		s.Prelude.Flags |= protocol.FlagLane
		s.Prelude.Lane = p.Lane
	}
	routed := p.RouteSideSteps && !followed && s.Key != nil
	if s.Key == nil && p.Key != nil {
		s.Key = p.Key
		to.Partition = p.KeyPartition
	}
	if p.StayHome && !routed {
		return p.Home
	}
	return to
}

func outputOf(outputs []txn.Output, to txn.Target) uint32 {
	return uint32(slices.IndexFunc(outputs, func(s txn.Output) bool { return s.Target == to }))
}
