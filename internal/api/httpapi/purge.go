package httpapi

type purgeResult struct {
	Purged uint64 `json:"purged" doc:"The ready, leased and retrying messages that were settled."`
}

func purgeQueue(a admin, in *queuePath) (purgeResult, error) {
	n, err := a.PurgeSubscription(a.ctx, in.Topic, in.Queue)
	return purgeResult{n}, err
}
