package catalog

import "time"

// LetterRetention returns the retention of the dead-letter topic for a source with that retention. 0 is unlimited.
func LetterRetention(source time.Duration) time.Duration {
	if source == 0 {
		return 0
	}
	return max(2*source, 14*24*time.Hour)
}

// FollowedRetention returns the retention that TOPIC.dlq gets, which now has present, when that of TOPIC changes from
// before to after. A retention that differs from the derived one was chosen by a user, and stays.
func FollowedRetention(present, before, after time.Duration) (next time.Duration, falls bool) {
	if present != LetterRetention(before) {
		return present, false
	}
	next = LetterRetention(after)
	return next, next != 0 && (present == 0 || next < present)
}
