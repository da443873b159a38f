package main

// backgroundRows compare the latency of a steady load beside each background task with that of the load alone.
func backgroundRows() []row {
	one := steady(moderateRate)
	three := steady(10_000) // the nodes share one disk
	three.nodes = 3
	return []row{
		one.besideTask("rolls", "every partition starts a segment", rollSegments),
		one.besideTask("retention", "a cached segment of 1 GiB is deleted", deleteSegment),
		one.besideTask("retention-uncached", "a segment of 1 GiB that is not cached is deleted", deleteUncachedSegment),
		one.besideTask("compaction", "128 MiB are compacted", compactTopic),
		one.besideTask("checkpoints", "checkpoints of 300,000 message IDs", saveCheckpoints),
		one.besideTask("backup", "a backup of 512 MiB to the same disk", backUpTopic),
		one.besideTask("uncached", "a reader of 1 GiB that is not cached", readUncached),
		three.besideTask("catch-up", "two new replicas copy 128 MiB each", addReplicas),
	}
}

func (r row) besideTask(name, text string, t backgroundTask) row {
	alone := goClient
	alone.title = "alone"
	beside := goClient.with("beside", func(w *workload) { w.beside = t.start })
	r.name, r.text, r.sides = "beside-"+name, text, []side{alone, beside}
	return r.aim(beside, tailLatency, 3)
}
