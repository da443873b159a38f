package rate

import (
	"errors"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/clusterapi"
	"github.com/millrace-mq/millrace/broker/partition/env"
	"github.com/millrace-mq/millrace/protocol"
)

// The partitions of a queue share the token bucket of partition 0. Each draws tokens right before a lease and gives back
// what it did not use, except for a small reserve, so none can save up a burst.

const (
	// longestTokenWait is how often a partition asks again, in case those before it in the wait list have left.
	longestTokenWait = time.Second
	// turnGrace is how late a partition may ask again without losing its turn.
	turnGrace = time.Second
	// BucketRetry is the pause after a request for tokens has failed.
	BucketRetry = 250 * time.Millisecond
	// reserveTime is how much of the rate all partitions together may draw ahead, to save calls to another node.
	reserveTime = 100 * time.Millisecond
)

// rateTurn is a partition that waits for a token.
type rateTurn struct {
	partition uint32
	until     int64 // when it loses its turn
}

// Permit is the tokens that one lease request has drawn and not used yet.
type Permit struct {
	Tokens   int
	Demand   clusterapi.Demand // for which they were drawn
	KeepTurn bool              // the client has to repeat the request to get a message
}

// Grant answers a partition's request for tokens. A partition that gets none joins the wait list and is told when to
// ask again. One token is kept for each partition ahead in that list, so that a busy partition cannot starve the
// others.
func (l *Limiter) Grant(r clusterapi.TokenRequest, now int64) (g clusterapi.TokenGrant) {
	l.tokens += float64(r.Unused) // tokens from an earlier grant that the partition gives back
	l.fill(l.perSecond(), now)
	if r.Want == 0 && !r.KeepTurn { // the request only gives tokens back
		return g
	}
	// A partition that has not asked again in time loses its place, so that no token is kept for it.
	l.waitList = slices.DeleteFunc(l.waitList, func(t rateTurn) bool { return t.until < now })
	ahead := slices.IndexFunc(l.waitList, func(t rateTurn) bool { return t.partition == r.Partition })
	if ahead >= 0 { // it keeps its place, and is put back there below unless it gets tokens
		l.waitList = slices.Delete(l.waitList, ahead, ahead+1)
	} else {
		ahead = len(l.waitList)
	}
	free := l.tokens - float64(ahead)
	switch {
	case r.KeepTurn:
		// The partition has drawn tokens, but its client must repeat the request to get a message. It goes to the front
		// of the list, so that a token is left for that request.
		ahead = 0
	case free >= 1:
		g.Tokens = min(r.Want, int(free))
		l.tokens -= float64(g.Tokens)
		return g
	default:
		g.Wait = min(timeToAccrue(1-free, l.perSecond()), longestTokenWait)
	}
	// turnGrace is how late the partition may ask again without losing its place.
	l.waitList = slices.Insert(l.waitList, ahead, rateTurn{r.Partition, now + int64(g.Wait+turnGrace)})
	return g
}

// NoteAnswer applies the shared bucket's answer to a request for tokens. After a refusal, the consumers wait as long as
// the bucket says. If the bucket is unavailable, the partition enforces its own part of the rate for a while.
func (l *Limiter) NoteAnswer(grant clusterapi.TokenGrant, demand clusterapi.Demand, err error, now int64) {
	switch {
	case err == nil:
		l.aloneUntil = 0 // the bucket is available, so the partition stops enforcing the rate alone
		if grant.Tokens == 0 {
			l.refused = now
			// If the request stated a demand, the bucket has refused only that priority, so only that one waits.
			if demand == (clusterapi.Demand{}) {
				l.HoldBack(now, grant.Wait)
			} else {
				l.holdBackLane(demand.Lane, now, grant.Wait)
			}
		}
	// The bucket may be working and giving the whole rate to other partitions, so wait instead of enforcing a share
	// alone.
	case errors.Is(err, protocol.UnknownOutcome):
		l.HoldBack(now, BucketRetry)
	default:
		if l.aloneUntil == 0 {
			l.Empty(now) // until now the shared bucket has supplied the tokens, so none have been saved up here
		}
		l.aloneUntil = now + int64(BucketRetry)
	}
}

// MayShare reports whether there is a rate, and the shared bucket is worth asking.
func (l *Limiter) MayShare(now int64) bool { return l.PerDay != 0 && now >= l.aloneUntil }

// ReserveRoom returns how many more tokens this partition may keep in reserve, to save requests to the shared bucket.
// All partitions together may keep reserveTime's worth of the rate, in equal parts.
func (l *Limiter) ReserveRoom(partitions int) int {
	limit := l.perSecond() * reserveTime.Seconds() / float64(partitions)
	return max(0, int(limit)-l.Reserve)
}

// WasRefused reports whether the shared bucket has recently had no token for this partition, so that a diagnosis can
// name the rate as the reason why jobs wait. Recently means within the time for one token, plus the longest wait
// between two requests.
func (l *Limiter) WasRefused(now int64) bool {
	return env.Age(l.refused, now) < timeToAccrue(1, l.perSecond())+longestTokenWait
}
