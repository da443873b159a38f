package behavior

import (
	"context"
	"errors"
	"fmt"
	"net/http"
)

// leaveOverHTTP tells the broker that the worker has stopped.
func leaveOverHTTP(ctx context.Context, e Endpoint, queue string) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), moment)
	defer cancel()
	_ = post(topicPath+"/queues/"+queue+"/leave", fields{}).call(ctx, e, nil) // the brokers or the worker may be cut off
}

func (httpDriver) EnsureTopic(ctx context.Context, e Endpoint, topic string, s TopicSettings) error {
	settings := fields{"partitions": s.Partitions, "retention": s.Retention.String(), "revision": s.Revision}
	err := post("/v1/topics", fields{"name": topic, "settings": settings, "if_missing": true}).call(ctx, e, nil)
	if p, answered := errors.AsType[*problem](err); !answered || p.status != http.StatusConflict {
		return err
	}
	return request{method: "PATCH", path: "/v1/topics/" + topic, body: marshal(fields{"settings": settings})}.call(ctx, e, nil)
}

func (httpDriver) DescribeQueue(ctx context.Context, e Endpoint, queue string) (QueueInfo, error) {
	var answer struct {
		Paused bool
		Counts QueueInfo
	}
	err := request{method: "GET", path: topicPath + "/queues/" + queue}.call(ctx, e, &answer)
	answer.Counts.Paused = answer.Paused
	return answer.Counts, err
}

func (httpDriver) PauseQueue(ctx context.Context, e Endpoint, queue string) (bool, error) {
	return false, post(topicPath+"/queues/"+queue+"/pause", fields{}).call(ctx, e, nil)
}

func (httpDriver) ResumeQueue(ctx context.Context, e Endpoint, queue string) error {
	return post(topicPath+"/queues/"+queue+"/resume", fields{}).call(ctx, e, nil)
}

func (httpDriver) RedriveQueue(ctx context.Context, e Endpoint, queue string) error {
	return post(topicPath+"/queues/"+queue+"/redrive", fields{}).call(ctx, e, nil)
}

func (httpDriver) Schedules(ctx context.Context, e Endpoint) (names []string, err error) {
	var page struct{ Schedules []struct{ Name string } }
	err = request{method: "GET", path: topicPath + "/cron?limit=1000"}.call(ctx, e, &page)
	for _, s := range page.Schedules {
		names = append(names, s.Name)
	}
	return names, err
}

func (httpDriver) DeleteSchedule(ctx context.Context, e Endpoint, name string) error {
	return request{method: "DELETE", path: topicPath + "/cron/" + name}.call(ctx, e, nil)
}

func (httpDriver) AwaitReply(ctx context.Context, e Endpoint, queue string, job Receipt) (bool, error) {
	var status struct {
		Ended    bool
		NoWorker bool `json:"no_worker"`
	}
	path := fmt.Sprintf("%s/queues/%s/job?partition=%d&offset=%d&wait=%s&require_worker=true", topicPath, queue, job.Partition, job.Offset, patience)
	err := request{method: "GET", path: path}.call(ctx, e, &status)
	if err == nil && status.Ended == status.NoWorker {
		err = fmt.Errorf("unexpected status %+v", status)
	}
	return status.Ended, err
}
