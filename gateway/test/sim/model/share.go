package model

import (
	"fmt"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/test/sim/model"
)

// timerResolution is how late a broker may notice that a lock or a visibility timeout has ended.
const timerResolution = 300 * time.Millisecond

// mayBeDeposed reports whether a former leader can have answered a request. Until it notices that it was replaced, it
// delivers messages that are settled at its successor, unless the queue has lease_committed.
func mayBeDeposed(c model.Conditions, start, end time.Duration) bool {
	return !c.Healthy(start) || !c.Healthy(end)
}

// ShareGroup is the history of a share group.
type ShareGroup struct {
	Lock           time.Duration
	Limit          int // of deliveries
	MaxLocks       int // in a partition
	LeaseCommitted bool
	FetchesAhead   bool // a member's library can acquire records that the member never sees

	Acquisitions []*Acquisition               // in the order of their responses
	Final        map[model.Address]FinalState // of the records that are stored at the end
}

// ShareFetch is an answered request for records.
type ShareFetch struct {
	Start, End          time.Duration
	MaxRecords, Records int
}

// Acquisition is one delivery of a record.
type Acquisition struct {
	Record
	Fetch    *ShareFetch
	Count    int
	Acks     []*Ack
	Buffered bool // it has waited in a library, for any part of the time of its fetch
}

// AckType is a type of acknowledgement, with its number in the protocol.
type AckType int8

// The types.
const (
	Accept AckType = iota + 1
	Release
	Reject
	Renew
)

// String names the type.
func (t AckType) String() string {
	return [...]string{"gap", "accept", "release", "reject", "renew"}[t]
}

// Ack is the acknowledgement of one record.
type Ack struct {
	model.Call
	Type AckType
	// NotHeld is the answer INVALID_RECORD_STATE for its partition. It may still have taken effect.
	NotHeld bool
}

// FinalState is the status of a record in the group's queue.
type FinalState struct {
	State    model.State
	Attempts int
	At       time.Duration
}

// shareCheck judges the deliveries of one record.
type shareCheck struct {
	*ShareGroup
	model.Conditions
	address    model.Address
	deliveries []*Acquisition
	verdict    *model.Verdict
}

// Check applies the rules to each record.
func (g *ShareGroup) Check(log *Log, c model.Conditions) (v model.Verdict) {
	var addresses []model.Address
	deliveries := map[model.Address][]*Acquisition{}
	for _, r := range log.Stored {
		addresses, deliveries[r.Address] = append(addresses, r.Address), nil
	}
	for _, a := range g.Acquisitions {
		v.Require(log.has(a.Record), "share/content", "the topic has no record %d at %v", a.Number, a.Address)
		if _, listed := deliveries[a.Address]; !listed {
			addresses = append(addresses, a.Address)
		}
		deliveries[a.Address] = append(deliveries[a.Address], a)
	}
	for _, address := range addresses {
		s := shareCheck{ShareGroup: g, Conditions: c, address: address, deliveries: deliveries[address], verdict: &v}
		for _, a := range s.deliveries {
			s.checkDelivery(a)
			s.checkAcks(a)
		}
		if final, stored := g.Final[address]; stored {
			s.checkFinalState(final, log.Compacted)
		}
	}
	return v
}

func (s *shareCheck) require(holds bool, rule model.Rule, format string, args ...any) {
	if !holds {
		s.verdict.Require(false, rule, "record %v: %s", s.address, fmt.Sprintf(format, args...))
	}
}

// durable reports whether the group must remember a delivery. Otherwise a failure can make it repeat the count.
func (s *shareCheck) durable(a *Acquisition) bool { return s.LeaseCommitted || s.Calm(a.Fetch.End) }

func (s *shareCheck) checkDelivery(a *Acquisition) {
	f := a.Fetch
	s.require(a.Count >= 1 && a.Count <= s.Limit, "share/limit", "delivery %d at %v exceeds the limit of %d", a.Count, f.End, s.Limit)
	s.require(f.Records <= f.MaxRecords, "share/max-records", "it came at %v with %d records, for a limit of %d", f.End, f.Records, f.MaxRecords)
	isLastRetry := a.Count == s.Limit && a.Count > 1
	s.require(!isLastRetry || f.Records == 1, "share/alone", "its last delivery at %v was one of %d records", f.End, f.Records)
	s.require(s.lockedWith(a) <= s.MaxLocks || !s.Calm(f.End), "share/max-locks", "it was acquired at %v beyond the limit of %d locks", f.End, s.MaxLocks)
	for _, b := range s.deliveries {
		if b != a {
			s.checkPair(a, b)
		}
	}
}

// lockedWith returns how many records of its partition were certainly locked when a delivery arrived.
func (s *shareCheck) lockedWith(a *Acquisition) (locked int) {
	for _, b := range s.Acquisitions {
		if b.Partition == a.Partition && b.Fetch.End <= a.Fetch.End && a.Fetch.End < s.lockedUntil(b) {
			locked++
		}
	}
	return locked
}

// lockedUntil returns the earliest end of a lock whose member stays connected.
func (s *shareCheck) lockedUntil(a *Acquisition) time.Duration {
	until := a.Fetch.Start + s.Lock - s.Slack
	for _, ack := range a.Acks {
		switch {
		case ack.Type != Renew:
			return min(until, ack.Start)
		case ack.Outcome == model.Done:
			until = ack.Start + s.Lock - s.Slack
		}
	}
	return until
}

// checkPair requires that delivery b is possible beside delivery a.
func (s *shareCheck) checkPair(a, b *Acquisition) {
	follows := b.Fetch.Start > a.Fetch.End
	if s.durable(a) && s.durable(b) {
		s.require(b.Count != a.Count, "share/count", "delivery %d came at %v and at %v", a.Count, a.Fetch.End, b.Fetch.End)
		s.require(b.Count >= a.Count || !follows, "share/count", "delivery %d at %v follows delivery %d", b.Count, b.Fetch.End, a.Count)
	}
	if b.Count > a.Count && s.Calm(b.Fetch.End) && !a.Buffered {
		s.require(b.Fetch.End >= s.lockedUntil(a), "share/lock", "delivery %d came at %v, during the lock of delivery %d", b.Count, b.Fetch.End, a.Count)
	}
	for _, ack := range a.Acks {
		if ack.Outcome != model.Done {
			continue
		}
		if b.Count > a.Count && s.durable(b) {
			s.require(b.Fetch.End >= ack.Start, "share/lock", "%v of delivery %d was confirmed at %v, after delivery %d", ack.Type, a.Count, ack.End, b.Count)
		}
		fromLeader := s.LeaseCommitted || !mayBeDeposed(s.Conditions, b.Fetch.Start, b.Fetch.End)
		afterwards := fromLeader && b.Fetch.Start > ack.End
		switch ack.Type {
		case Accept, Reject:
			again := afterwards || b.Count > a.Count && s.durable(b)
			s.require(!again, "share/settled", "%v was confirmed at %v, and delivery %d came at %v", ack.Type, ack.End, b.Count, b.Fetch.End)
			s.require(!b.confirmed(Accept) && !b.confirmed(Reject), "share/settled", "two members have settled it")
		case Release:
			s.require(!afterwards || b.Count > a.Count, "share/count", "delivery %d at %v follows a release of delivery %d", b.Count, b.Fetch.End, a.Count)
		}
	}
}

func (a *Acquisition) confirmed(t AckType) bool {
	return slices.ContainsFunc(a.Acks, func(ack *Ack) bool { return ack.Type == t && ack.Outcome == model.Done })
}

func (a *Acquisition) tried(t AckType) bool {
	return slices.ContainsFunc(a.Acks, func(ack *Ack) bool { return ack.Type == t })
}

// checkAcks requires that a member can acknowledge a record exactly while its lock lasts.
func (s *shareCheck) checkAcks(a *Acquisition) {
	earliestEnd, latestEnd := a.Fetch.Start+s.Lock-s.Slack, a.Fetch.End+s.Lock+s.Slack+timerResolution
	for _, ack := range a.Acks {
		if !s.Calm(ack.End) {
			return
		}
		s.require(!ack.NotHeld || ack.End >= earliestEnd, "share/lock-lasts", "%v was refused at %v, during its lock", ack.Type, ack.End)
		s.require(ack.Outcome != model.Done || ack.Start <= latestEnd, "share/lock-ends", "%v was confirmed at %v, after its lock", ack.Type, ack.End)
		if latestEnd = ack.End + s.Lock + s.Slack + timerResolution; ack.Outcome == model.Done {
			earliestEnd = ack.Start + s.Lock - s.Slack
		}
	}
}

// checkFinalState requires that a record has ended, and only for a reason.
func (s *shareCheck) checkFinalState(final FinalState, compacted bool) {
	some := func(holds func(*Acquisition, AckType) bool, t AckType) bool {
		return slices.ContainsFunc(s.deliveries, func(a *Acquisition) bool { return holds(a, t) })
	}
	accepted, rejected := some((*Acquisition).confirmed, Accept), some((*Acquisition).confirmed, Reject)
	mayBeAccepted, mayBeRejected := some((*Acquisition).tried, Accept), some((*Acquisition).tried, Reject)
	// A failure can lose a response, and a library can keep one.
	allSeen := s.Calm(final.At) && !s.FetchesAhead
	hadLast := slices.ContainsFunc(s.deliveries, func(a *Acquisition) bool { return a.Count == s.Limit })
	mayBeExhausted := hadLast || !allSeen

	switch {
	case final.State == model.StateAcked:
		s.require(mayBeAccepted && !rejected, "share/outcome", "it counts as accepted")
	case final.State == model.StateDead:
		exhausted := final.Attempts == s.Limit && mayBeExhausted
		s.require(!accepted && (mayBeRejected || exhausted), "share/outcome", "it was discarded after %d deliveries, of which members saw %d", final.Attempts, len(s.deliveries))
	case compacted && final.State == stateSettled:
		s.require(mayBeAccepted || mayBeRejected || mayBeExhausted, "share/outcome", "it was skipped")
		return
	default:
		s.require(false, "share/outcome", "it is %s", final.State)
	}
	s.require(!allSeen || final.Attempts == len(s.deliveries), "share/count", "%d deliveries counted, and members saw %d", final.Attempts, len(s.deliveries))
}

// stateSettled is the state of a record that has ended, if compaction has removed the outcome.
const stateSettled model.State = "settled"
