package model

import (
	"hash/crc32"
	"slices"
	"time"
)

// transactionWait is how long a transaction waits for its targets before it is confirmed without them.
const transactionWait = 2 * time.Second

// checkAnswer checks what a producer was told about a message.
func (s *Stream) checkAnswer(v *Verdict, m *Send) {
	oversized := func(m *Send) bool { return m.Bytes > s.MaxMessageBytes }
	tooLarge := oversized(m) || slices.ContainsFunc(m.Unit, oversized)
	v.Require(!tooLarge || m.Outcome != Done, "publish/size", "message %d was confirmed with %d bytes", m.Number, m.Bytes)
	v.Require(tooLarge || m.Refusal != TooLarge, "publish/size", "message %d of %d bytes was refused as too large", m.Number, m.Bytes)

	justified := true
	switch m.Refusal {
	case OtherFailure:
		justified = !s.Calm(m.End) || m.TimedOut && s.MaxBacklog > 0 && s.mayBeFull(s.callOfBatch(m))
	case NewPartition:
		justified = s.Growth != nil && s.Growth.PossibleBy(m.End) && !s.Calm(m.End)
	case Fenced:
		justified = m.Producer.Named && slices.ContainsFunc(s.Producers, func(p *Producer) bool { return p.Named && p != m.Producer })
	case BacklogFull:
		justified = s.MaxBacklog > 0 && (!s.Calm(m.End) || s.mayBeFull(s.callOfBatch(m)))
	case TooManyIDs:
		waited := m.ID != "" || m.TimedOut // a message without an ID keeps its place behind those that have one
		justified = waited && (!s.Calm(m.End) || s.mayHaveAllIDs(m))
	}
	v.Require(justified, "publish/refusal", "message %d failed without a cause: %s", m.Number, m.Refusal)

	if m.Outcome != Done || m.Atomic {
		return
	}
	want := m.Producer.Level
	switch {
	case s.Standalone:
		want = min(want, LevelDurable)
	case want > LevelNone && !s.LeaderAck:
		want = LevelQuorum
	}
	v.Require(m.Reached >= want, "publish/level", "message %d was confirmed at level %d instead of %d", m.Number, m.Reached, want)
	v.Require(!m.Duplicate || m.ID != "" || !s.Calm(m.End), "publish/once", "message %d was called a duplicate", m.Number)
}

// callOfBatch returns the call of a message. For one that timed out, it begins with the first message of the batch,
// from which the timeout counts.
func (s *Stream) callOfBatch(m *Send) Call {
	call := m.Call
	for _, other := range s.Sends {
		if m.TimedOut && other.TimedOut && other.Producer == m.Producer && other.End == m.End {
			call.Start = min(call.Start, other.Start)
		}
	}
	return call
}

// mayBeLost reports whether the faults of the run allow a confirmed message to be missing.
func (s *Stream) mayBeLost(m *Send) bool {
	switch {
	case m.Atomic, m.Reached == LevelQuorum:
		return false
	case m.Reached == LevelNone:
		return s.FirstFault != Never
	case s.Standalone:
		return m.Reached == LevelWritten && s.mayLoseWrites()
	}
	// An orderly change of leader loses nothing. After a disconnect, the followers may elect another without a hand-over.
	orderly := []string{"transfer", "move", "add_node", "remove_node"}
	return slices.ContainsFunc(s.Faults, func(name string) bool { return !slices.Contains(orderly, name) })
}

// isLost reports whether a confirmed message is not where it was confirmed.
func (s *Stream) isLost(m *Send) bool {
	e, found := s.Log.at(m.Address)
	if m.Outcome != Done || !m.Located {
		return false
	}
	if found && m.Duplicate && m.ID != "" {
		first := s.Sends[e.Number]
		return first.ID != m.ID || first.Value != m.Value
	}
	return !found || e.Number != m.Number
}

// checkStored compares the copies of a message with its answer.
func (s *Stream) checkStored(v *Verdict, m *Send, copies []Entry) {
	// The rules of IDs limit the copies of a message with an ID.
	mayRepeat := (m.ID != "" || m.Producer.Retries && !m.Producer.Idempotent && !m.Atomic) && !s.Calm(m.End)
	v.Require(len(copies) <= 1 || mayRepeat, "publish/once", "message %d is stored %d times", m.Number, len(copies))
	v.Require(m.Outcome != Refused || len(copies) == 0 || s.outlivedWindow(m, copies[0]), "publish/refused", "message %d is stored although it was refused: %s", m.Number, m.Refusal)

	missing := s.isLost(m) || m.Outcome == Done && !m.Located && len(copies) == 0
	v.Require(!missing || s.mayBeLost(m), "publish/durable", "message %d was confirmed at %v with level %d, and is at %v", m.Number, m.Address, m.Reached, copies)
	if missing && m.Located {
		v.Require(s.FinalEpochs[m.Partition] > s.FirstEpochs[m.Partition], "publish/loss-signal", "message %d at %v is lost, and the epoch has not risen", m.Number, m.Address)
	}
	if len(copies) == 0 {
		return
	}
	v.Require(!m.Pinned || copies[0].Partition == m.Partition, "publish/partition", "message %d was sent to partition %d, and is at %v", m.Number, m.Partition, copies[0].Address)
	appended := copies[0].At
	answeredFirst := m.Outcome != Done || m.Reached == LevelNone && !m.Atomic || m.Atomic && m.End-m.Start >= transactionWait || missing
	inTime := appended >= m.Start-s.Slack && (answeredFirst || !s.Calm(m.End) || appended <= m.End+s.Slack)
	v.Require(inTime, "log/time", "message %d was sent from %v to %v, and has the time %v", m.Number, m.Start, m.End, appended)
}

// outlivedWindow reports whether a copy of a message with an ID comes from an attempt that was delayed until the
// producer had given up, or until the ID that answered a later attempt was forgotten.
func (s *Stream) outlivedWindow(m *Send, e Entry) bool {
	superseded := m.Outcome == Unknown || m.Duplicate || m.Refusal == IDConflict
	return m.ID != "" && superseded && !s.Calm(m.End) && e.At+s.Slack >= m.End
}

// checkUnits requires that a batch or a transaction is stored entirely or not at all.
func (s *Stream) checkUnits(v *Verdict, copies map[int][]Entry) {
	for _, m := range s.Sends {
		if m.Unit == nil {
			continue
		}
		rule := Rule("publish/batch")
		if m.Atomic {
			rule = "transaction/atomic"
		}
		first := m.Unit[0]
		v.Require(len(copies[m.Number]) == len(copies[first.Number]), rule, "message %d is stored at %v, and message %d at %v", first.Number, copies[first.Number], m.Number, copies[m.Number])
	}
}

// HasPendingTransactions reports whether the log lacks messages of a transaction that is known to be decided.
func (s *Stream) HasPendingTransactions() bool {
	copies := s.copies()
	stored := func(m *Send) bool { return len(copies[m.Number]) > 0 }
	return slices.ContainsFunc(s.Sends, func(m *Send) bool {
		return m.Atomic && !stored(m) && (m.Outcome == Done || slices.ContainsFunc(m.Unit, stored))
	})
}

// checkOrder requires that each partition has the messages of a producer in the order in which it got them.
func (s *Stream) checkOrder(v *Verdict, copies map[int][]Entry) {
	for _, partition := range s.Log.partitions() {
		newest := map[*Producer]int{}
		for _, e := range s.Log[partition] {
			m := s.Sends[e.Number]
			keepsOrder := m.Producer.Idempotent || s.MaxBacklog == 0 && s.Calm(max(m.End, e.At))
			if m.Atomic || !keepsOrder || copies[m.Number][0] != e || s.outlivedWindow(m, e) {
				continue
			}
			// The next numbered message stops one that was given up, but a message with an ID has no number.
			givenUp := m.Outcome == Unknown && e.At+s.Slack >= m.End
			if givenUp && s.Sends[newest[m.Producer]].ID != "" {
				continue
			}
			v.Require(m.Number >= newest[m.Producer], "publish/order", "message %d at %v follows message %d of %s", m.Number, e.Address, newest[m.Producer], m.Producer.Label)
			newest[m.Producer] = m.Number
		}
	}
}

// checkKeys requires that a key stays in one partition until partitions are added.
func (s *Stream) checkKeys(v *Verdict) {
	partitionOf := map[string]uint32{}
	for _, partition := range s.Log.partitions() {
		for _, e := range s.Log[partition] {
			m := s.Sends[e.Number]
			if !m.Keyed || s.Growth != nil && s.Growth.PossibleBy(m.End) {
				continue
			}
			want, known := partitionOf[m.Key]
			if s.CRC32 {
				want, known = crc32.ChecksumIEEE([]byte(m.Key))%uint32(s.Partitions), true
			}
			v.Require(!known || want == partition, "publish/key", "key %s is at %v instead of partition %d", m.Key, e.Address, want)
			partitionOf[m.Key] = partition
		}
	}
}

// checkWarnings requires that a producer hears of messages that a leader confirmed and lost, and of no others.
func (s *Stream) checkWarnings(v *Verdict, copies map[int][]Entry) {
	for _, m := range s.Sends {
		if !s.LeaderAck || !s.isLost(m) {
			continue
		}
		wentOn := slices.ContainsFunc(s.Sends[m.Number:], func(later *Send) bool {
			sameStream := later.Producer == m.Producer && later.Located && later.Partition == m.Partition
			return sameStream && later.Outcome == Done && !later.Duplicate && len(copies[later.Number]) > 0
		})
		warned := slices.ContainsFunc(m.Producer.Warnings[m.Partition], func(at time.Duration) bool { return at >= m.End })
		v.Require(warned || !wentOn, "publish/loss-signal", "%s was not told that message %d at %v is lost", m.Producer.Label, m.Number, m.Address)
	}
	for _, p := range s.Producers {
		possible := s.LeaderAck && s.mayBeLost(&Send{Reached: LevelWritten})
		v.Require(len(p.Warnings) == 0 || possible, "publish/loss-signal", "%s was told of a loss without a cause: %v", p.Label, p.Warnings)
	}
}

// checkNames checks that producers with one name fence each other.
func (s *Stream) checkNames(v *Verdict, copies map[int][]Entry) {
	for _, partition := range s.Log.partitions() {
		var current *Producer
		replaced := map[*Producer]bool{}
		for _, e := range s.Log[partition] {
			m := s.Sends[e.Number]
			if !m.Producer.Named || m.Atomic || m.Producer == current {
				continue
			}
			v.Require(!replaced[m.Producer], "publish/fencing", "%s stored message %d at %v after it was replaced", m.Producer.Label, m.Number, e.Address)
			replaced[current], current = true, m.Producer
		}
	}
	fencedAt := map[*Producer]time.Duration{}
	for _, m := range s.Sends {
		if !m.Producer.Named || m.Atomic {
			continue
		}
		at, fenced := fencedAt[m.Producer]
		if !fenced && m.Refusal == Fenced {
			fencedAt[m.Producer] = m.End
		}
		for _, e := range copies[m.Number] {
			claimed := int(e.Partition) < s.Partitions && slices.ContainsFunc(s.Producers, func(p *Producer) bool {
				return m.Producer.Claim.DoneBefore(p.Claim.Start) && p.Claim.DoneBefore(m.Start)
			})
			v.Require(!claimed && !(fenced && at < m.Start), "publish/fencing", "%s stored message %d after it was fenced", m.Producer.Label, m.Number)
		}
	}
}

// LostMessages counts the confirmed messages that the log lacks, whether or not the rules allow that.
func (s *Stream) LostMessages() (n int) {
	for _, m := range s.Sends {
		if s.isLost(m) {
			n++
		}
	}
	return n
}
