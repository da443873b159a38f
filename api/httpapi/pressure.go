package httpapi

type backlog struct {
	Messages     uint64 `json:"messages" doc:"The sum over the partitions of what waits for the slowest queue or group."`
	Share        uint64 `json:"partition_limit" doc:"Each partition's share of max_backlog; 0 means no limit."`
	Full         uint32 `json:"full_partitions" doc:"Partitions that refuse publishes."`
	Partition    uint32 `json:"partition" doc:"The partition with the largest backlog."`
	Largest      uint64 `json:"largest" doc:"Its backlog."`
	Subscription string `json:"queue,omitzero" doc:"Whose backlog that is. Without a queue or a group, all retained messages count."`
	Group        string `json:"group,omitzero"`
}

func getBacklog(a admin, in *topicPath) (backlog, error) {
	b, err := a.Backlog(a.ctx, in.Topic)
	return backlog(b), err
}

func pauseQueue(a admin, in *queuePath) (noContent, error) {
	return noContent{}, a.PauseSubscription(a.ctx, in.Topic, in.Queue)
}

func resumeQueue(a admin, in *queuePath) (noContent, error) {
	return noContent{}, a.ResumeSubscription(a.ctx, in.Topic, in.Queue)
}
