package producer

import (
	"context"
	"slices"

	"github.com/millrace-mq/millrace/client/internal/wire"
)

// claimsAtOnce is how many partitions Claim initializes concurrently.
const claimsAtOnce = 64

// claim is the result of Claim in one partition.
type claim struct {
	used bool // the name was used before
	err  error
}

// Claim fences earlier producers with the same name in the partitions of a topic; see client.Producer.Claim.
func (p *Producer) Claim(ctx context.Context, topic string, partitions int) (used bool, err error) {
	t, err := p.topic(topic)
	if err != nil {
		return false, err
	}
	// Claim the partitions in groups: start all claims of a group, and then wait for its answers.
	for first := 0; first < partitions; first += claimsAtOnce {
		n := min(claimsAtOnce, partitions-first)
		answers := make(chan claim, n)
		var asked []*pipeline
		for i := range n {
			l := t.pipeline(uint32(first + i))
			if l == nil {
				answers <- claim{err: wire.ErrClosed}
				continue
			}
			asked = append(asked, l)
			l.claim(answers)
		}
		for range n {
			var a claim
			select {
			case a = <-answers:
			case <-ctx.Done():
				a.err = ctx.Err()
			}
			used = used || a.used
			// After a failure, nobody waits for the group's remaining answers.
			if a.err != nil {
				for _, l := range asked {
					l.unclaim(answers)
				}
				return used, a.err
			}
		}
	}
	return used, nil
}

// claim starts Producer.Claim in this partition: the pipeline sends PRODUCER_INIT, which fences earlier producers with
// the name, even if it has no messages. If that was already done, the result is immediate, and an epoch above 1 shows
// that the name was used before. answer gets one result, and must have room for it.
func (l *pipeline) claim(answer chan<- claim) {
	l.p.mu.Lock()
	err := l.acceptErr()
	switch {
	case err != nil:
		answer <- claim{err: err}
	case l.num.initialized:
		answer <- claim{used: l.num.epoch > 1}
	default:
		l.claims = append(l.claims, answer)
	}
	l.unlockAndAct()
}

// unclaim cancels a call of claim.
func (l *pipeline) unclaim(answer chan<- claim) {
	l.p.mu.Lock()
	l.claims = slices.DeleteFunc(l.claims, func(c chan<- claim) bool { return c == answer })
	l.unlockAndAct()
}

// answerClaims sends the result to all waiting Claim calls. The caller holds mu.
func (l *pipeline) answerClaims(err error) {
	for _, answer := range l.claims {
		answer <- claim{used: err == nil && l.num.epoch > 1, err: err}
	}
	l.claims = nil
}
