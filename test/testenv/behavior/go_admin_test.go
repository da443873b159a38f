package behavior

import (
	"context"
	"errors"

	"github.com/millrace-mq/millrace/client"
)

func withQueue(ctx context.Context, e Endpoint, queue string, use func(*client.Queue) error) error {
	return withClient(ctx, e, func(c *client.Client) error {
		q, err := c.Queue(Topic, queue)
		if err != nil {
			return err
		}
		return use(q)
	})
}

func (goDriver) EnsureTopic(ctx context.Context, e Endpoint, topic string, s TopicSettings) error {
	return withClient(ctx, e, func(c *client.Client) error {
		_, err := c.EnsureTopic(ctx, topic, client.TopicPartitions(s.Partitions), client.TopicRetention(s.Retention), client.TopicRevision(s.Revision))
		return err
	})
}

func (goDriver) DescribeQueue(ctx context.Context, e Endpoint, queue string) (out QueueInfo, err error) {
	err = withClient(ctx, e, func(c *client.Client) error {
		info, err := c.DescribeSubscription(ctx, Topic, queue)
		out = QueueInfo{info.Spec.Settings.Paused(), info.Counts.Ready, info.Counts.Leased, info.Counts.Acked}
		return err
	})
	return out, err
}

func (goDriver) PauseQueue(ctx context.Context, e Endpoint, queue string) (bool, error) {
	return false, withClient(ctx, e, func(c *client.Client) error { return c.PauseSubscription(ctx, Topic, queue) })
}

func (goDriver) ResumeQueue(ctx context.Context, e Endpoint, queue string) error {
	return withClient(ctx, e, func(c *client.Client) error { return c.ResumeSubscription(ctx, Topic, queue) })
}

func (goDriver) RedriveQueue(ctx context.Context, e Endpoint, queue string) error {
	return withQueue(ctx, e, queue, func(q *client.Queue) error {
		_, err := q.Redrive(ctx, client.RedriveOptions{})
		return err
	})
}

func (goDriver) Schedules(ctx context.Context, e Endpoint) (names []string, err error) {
	err = withClient(ctx, e, func(c *client.Client) error {
		for info, err := range c.Crons(ctx, Topic) {
			if err != nil {
				return err
			}
			names = append(names, info.Name)
		}
		return nil
	})
	return names, err
}

func (goDriver) DeleteSchedule(ctx context.Context, e Endpoint, name string) error {
	return withClient(ctx, e, func(c *client.Client) error { return c.DeleteCron(ctx, Topic, name) })
}

func (goDriver) AwaitReply(ctx context.Context, e Endpoint, queue string, job Receipt) (bool, error) {
	ctx, cancel := context.WithTimeout(ctx, patience)
	defer cancel()
	err := withQueue(ctx, e, queue, func(q *client.Queue) error {
		_, err := q.Wait(ctx, client.JobAt(job.Partition, job.Offset).RequireWorker())
		return err
	})
	if errors.Is(err, client.ErrNoWorker) {
		return false, nil
	}
	return true, err
}
