//go:build clients

package behavior

import "context"

func (d sdkDriver) EnsureTopic(ctx context.Context, e Endpoint, topic string, s TopicSettings) error {
	args := fields{"topic": topic, "partitions": s.Partitions, "retention": s.Retention.Seconds(), "revision": s.Revision}
	return d.call(ctx, e, "ensure_topic", args, nil, nil)
}

func (d sdkDriver) DescribeQueue(ctx context.Context, e Endpoint, queue string) (info QueueInfo, err error) {
	err = d.call(ctx, e, "describe_queue", fields{"queue": queue}, &info, nil)
	return info, err
}

func (d sdkDriver) PauseQueue(ctx context.Context, e Endpoint, queue string) (bool, error) {
	return true, d.call(ctx, e, "pause_queue", fields{"queue": queue}, nil, nil)
}

func (d sdkDriver) ResumeQueue(ctx context.Context, e Endpoint, queue string) error {
	return d.call(ctx, e, "resume_queue", fields{"queue": queue}, nil, nil)
}

func (d sdkDriver) RedriveQueue(ctx context.Context, e Endpoint, queue string) error {
	return d.call(ctx, e, "redrive_queue", fields{"queue": queue}, nil, nil)
}

func (d sdkDriver) Schedules(ctx context.Context, e Endpoint) (names []string, err error) {
	err = d.call(ctx, e, "list_schedules", fields{}, &names, nil)
	return names, err
}

func (d sdkDriver) DeleteSchedule(ctx context.Context, e Endpoint, name string) error {
	return d.call(ctx, e, "delete_schedule", fields{"name": name}, nil, nil)
}

func (d sdkDriver) AwaitReply(ctx context.Context, e Endpoint, queue string, job Receipt) (ended bool, err error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	args := fields{"queue": queue, "job": fields{"partition": job.Partition, "offset": job.Offset}}
	err = d.call(ctx, e, "await_reply", args, &ended, nil)
	return ended, err
}
