package model

// A redrive removes a letter only if the queue that it is meant for gets the copy, whatever its filter has become.

// checkRedriveVerdict judges the first event of a copy that is meant for this queue, and reports whether j is one.
func (r *replay) checkRedriveVerdict(j *job, e Event) (judged bool) {
	if j.OnlyFor != r.Name {
		return false
	}
	r.require(e.Kind != Filtered, "redrive/arrives", j, "it was redriven to this queue, and filtered")
	return true
}
