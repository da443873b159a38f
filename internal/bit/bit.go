// Package bit converts booleans to numbers, for wire fields and metrics.
package bit

// Of returns 1 for true and 0 for false.
func Of[T uint8 | uint64](on bool) T {
	if on {
		return 1
	}
	return 0
}
