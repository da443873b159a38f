package jobwire

import (
	"math"

	"github.com/millrace-mq/millrace/protocol"
)

// longestRound is about how many messages a round has if there are more keys than that, so that a partition with very
// many keys does not keep the consumer from the others.
const longestRound = 1024

// PackKeys adds the numbers of waiting keys to a status, as protocol.PoolFair describes. A client that does not know
// the flag sees counts that are too high, which is harmless because they are hints. The highest bit stays clear,
// because released clients convert a count to int, and on 32-bit systems would stop asking.
func PackKeys(s *protocol.PoolStatus, keys [protocol.Lanes]int) {
	s.Flags |= protocol.PoolFair
	for l, n := range s.Ready {
		if n > 0 {
			s.Ready[l] = uint32(min(keys[l], math.MaxInt16))<<16 | min(n, math.MaxUint16)
		}
	}
}

// Rounds chooses among the partitions of a fair queue. In each round of a lane, a partition delivers in proportion to
// its waiting keys, so that a key's share does not depend on its partition. The zero value is ready for use.
type Rounds struct {
	tallies [protocol.Lanes][]tally // by partition
}

// tally is what one partition has waiting, and has delivered, in the round of one lane.
type tally struct {
	reported int // keys in the last status
	keys     int // the most that were reported in this round; a key that has finished has still used a turn
	taken    int // messages of this round; negative if some are owed from the last one
}

// quota returns how many messages the partition may deliver in one round, in proportion to its part of the total
// waiting keys. That is usually one for each key. If window, the consumer's largest request, has room for more, each
// key gets several. With very many keys, it is scaled down so that the round stays short.
func (s *tally) quota(total, window int) int {
	keys, longest := max(s.keys, 1), max(window, longestRound)
	if total > longest {
		return max(1, int(int64(keys)*int64(longest)/int64(total)))
	}
	return keys * max(1, window/total)
}

// of returns the tallies of a lane's first n partitions.
func (r *Rounds) of(lane protocol.Lane, n int) []tally {
	for len(r.tallies[lane]) < n {
		r.tallies[lane] = append(r.tallies[lane], tally{})
	}
	return r.tallies[lane][:n]
}

// Report unpacks a partition's status that PackKeys has encoded. It records the number of waiting keys of each lane,
// for Pick, and returns the numbers of ready messages.
func (r *Rounds) Report(partition int, status *protocol.PoolStatus) (ready [protocol.Lanes]uint32) {
	for l := range protocol.Lanes {
		s := &r.of(l, partition+1)[partition]
		s.reported, ready[l] = int(status.Ready[l]>>16), status.Ready[l]&math.MaxUint16
		s.keys = max(s.keys, s.reported)
	}
	return ready
}

// Pick returns the partition to ask next for messages of a lane, and for how many at most; 0 messages means that none
// can be asked. It takes the first partition that has not used its quota of this round, and begins a new round if there
// is none. A round does not wait for a partition that is busy with a request, since its leader may be lost; what that
// partition missed is owed to it in the next round. If only one partition has messages, it has no limit. window is the
// consumer's largest request, and state describes a partition.
func (r *Rounds) Pick(lane protocol.Lane, partitions, window int, state func(partition int) (ready, busy bool)) (partition, most int) {
	tallies := r.of(lane, partitions)
	// total is the weight of the partitions that have messages, present is their number, and first is the first of them
	// that is not busy.
	total, present, first := 0, 0, -1
	for i := range tallies {
		ready, busy := state(i)
		if ready {
			total += max(tallies[i].keys, 1)
			present++
		}
		if ready && !busy && first < 0 {
			first = i
		}
	}
	if first < 0 {
		return 0, 0
	}
	// Find a partition that still has quota left in this round.
	for i := first; i < partitions; i++ {
		ready, busy := state(i)
		left := tallies[i].quota(total, window) - tallies[i].taken
		if !ready || busy || left <= 0 {
			continue
		}
		// The round goes on although the others are empty. The caller may not ask yet, and a new round would let a
		// partition that is refilled meanwhile go first again.
		if present == 1 {
			return i, math.MaxInt
		}
		return i, left
	}
	// There is none, so the next round begins. The unused quota of a ready partition is carried over as a negative taken.
	for i := range tallies {
		s, owed := &tallies[i], 0
		if ready, _ := state(i); ready && present > 1 {
			quota := s.quota(total, window)
			owed = min(max(quota-s.taken, 0), quota)
		}
		s.keys, s.taken = s.reported, -owed
	}
	if present == 1 {
		return first, math.MaxInt
	}
	return first, tallies[first].quota(total, window)
}

// Charge counts n messages that were requested from the partition that Pick returned.
func (r *Rounds) Charge(lane protocol.Lane, partition, n int) { r.tallies[lane][partition].taken += n }
