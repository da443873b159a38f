package clusterapi

// Clock is the time of a member, in ns since 1970. It is the machine's wall clock unless that is known to be wrong.
//
// Ownership: safe for concurrent use. No method blocks or allocates.
type Clock interface {
	// Now decides what is due. If clocks differ and none is known to be right, it is the earliest of them.
	Now() int64
	// Latest is the time for records. It normally equals Now. If clocks differ and none is known to be right, it is the
	// latest of them, so that a new record never looks old.
	Latest() int64
	// Reference is the time that a majority first confirmed, plus the time that has elapsed since. It reveals a jump
	// that most nodes made together. Until that confirmation it is Latest.
	Reference() int64
	// Unconfirmed reports that no majority agrees with the machine's clock. Nothing may be removed by age then.
	Unconfirmed() bool
}

// OwnClock returns the Clock of a standalone broker, which has no other clock to compare with. steady is monotonic,
// and starts at the value of now.
func OwnClock(now, steady func() int64) Clock { return ownClock{now, steady} }

type ownClock struct{ now, steady func() int64 }

func (c ownClock) Now() int64        { return c.now() }
func (c ownClock) Latest() int64     { return c.now() }
func (c ownClock) Reference() int64  { return c.steady() }
func (c ownClock) Unconfirmed() bool { return false }
