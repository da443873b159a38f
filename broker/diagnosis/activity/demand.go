package activity

import "math"

// demand returns the number by which an autoscaler sizes a queue's workers: the jobs that are running, and those that
// more workers could start now. It returns nil if a partition is missing, since a part would scale the workers down.
func (r *Reading) demand(c Coverage) *uint64 {
	if r.Account.Partitions == 0 || r.Account.Partitions < c.Partitions {
		return nil
	}
	counts := &r.Account.Counts
	startable := counts[WaitsForWorker] - min(counts[WaitsForWorker], r.BeyondLimit)
	if r.SharedLimit > 0 {
		startable = min(startable, r.SharedLimit-min(r.SharedLimit, r.Leased))
	}
	if r.Rate > 0 {
		startable = min(startable, r.runningAtRate())
	}
	total := r.Leased + startable
	// A job that waits for its key or the rate can start at any moment, so one worker has to stay.
	if r.Ready > counts[WaitsForResume] {
		total = max(total, 1)
	}
	return &total
}

// runningAtRate returns how many jobs run at a time if they start at the queue's rate. Until a job has been settled, it
// assumes that each takes a second. A queue without workers is never at its rate, so that alone would not limit demand.
func (r *Reading) runningAtRate() uint64 {
	seconds := 1.0
	if r.Handled > 0 {
		seconds = r.HandlerSeconds / float64(r.Handled)
	}
	return uint64(math.Ceil(float64(r.Rate) / secondsPerDay * seconds))
}
