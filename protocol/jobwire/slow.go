package jobwire

import "time"

// slowMargin is by how much the answers of a slow leader exceed the Baseline.
const slowMargin = 50 * time.Millisecond

// Baseline is how long any leader of a queue may take to answer, given the last answer of the quickest one.
func Baseline(quickest time.Duration) time.Duration { return 3 * quickest }

// AnswerTimes is how long a leader took for its last two answers to a worker.
type AnswerTimes struct{ Last, Previous time.Duration }

// Then returns the times after one more answer.
func (t AnswerTimes) Then(took time.Duration) AnswerTimes { return AnswerTimes{took, t.Last} }

// SlowBeside reports whether the leader is much slower than the quickest. One slow answer does not count.
func (t AnswerTimes) SlowBeside(quickest time.Duration) bool {
	return min(t.Last, t.Previous) >= Baseline(quickest)+slowMargin
}
