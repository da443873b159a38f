// Package invariants lets code assert what must always hold, in tests and in the simulation:
//
//	if invariants.Enabled() {
//		invariants.Assert(floor <= end, "the floor is beyond the end")
//	}
//
// A released program never enables them, and pays one branch. A build tag would remove that too, but then a plain go test
// would check nothing, and CI would compile the broker once more.
package invariants

var enabled bool

// Enable turns the assertions on. Test support calls it from an init function.
func Enable() { enabled = true }

// Enabled reports whether assertions are to be evaluated.
func Enabled() bool { return enabled }

// Assert panics with the violation unless a condition holds.
func Assert(holds bool, violation string) {
	if !holds {
		panic("broken invariant: " + violation)
	}
}
