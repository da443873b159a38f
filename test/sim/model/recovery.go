package model

import "slices"

// Recovery is the history of a partition with one copy, whose broker was killed after single messages were published.
type Recovery struct {
	Publishes []Call
	Damaged   bool // a byte of the first message was changed on the disk

	Read     []int // the numbers of the messages that a reader got afterwards
	Reported int   // how many messages it was told are damaged
}

// Check requires that a refused message has not appeared, and that damage loses only its own message, with an error.
func (r *Recovery) Check() (v Verdict) {
	lost := 0
	if r.Damaged && !slices.Contains(r.Read, 0) { // otherwise the journal still had it
		lost = 1
	}
	v.Require(r.Reported == lost, "damage/reported", "%d messages are reported as damaged instead of %d", r.Reported, lost)
	for number := lost; number < len(r.Publishes); number++ {
		copies := 0
		for _, read := range r.Read {
			if read == number {
				copies++
			}
		}
		p := r.Publishes[number]
		v.Require(p.AllowsCount(copies), "recovery/once", "message %d is read %d times; its publish was %v", number, copies, p.Outcome)
	}
	return v
}
