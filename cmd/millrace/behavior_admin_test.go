package main

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/test/testenv/behavior"
)

func (cliDriver) EnsureTopic(ctx context.Context, e behavior.Endpoint, topic string, s behavior.TopicSettings) error {
	args := []string{topic, fmt.Sprint("--partitions=", s.Partitions), fmt.Sprint("--retention=", s.Retention), fmt.Sprint("--revision=", s.Revision)}
	if runCommand(ctx, e, "", io.Discard, append([]string{"topics", "create", "--if-missing"}, args...)...) == nil {
		return nil
	}
	return runCommand(ctx, e, "", io.Discard, append([]string{"topics", "set"}, args...)...)
}

func (cliDriver) DescribeQueue(ctx context.Context, e behavior.Endpoint, queue string) (info behavior.QueueInfo, err error) {
	var stdout bytes.Buffer
	if err := runCommand(ctx, e, "", &stdout, "queues", "show", behavior.Topic, queue, "-o", "json"); err != nil {
		return info, err
	}
	err = json.Unmarshal(stdout.Bytes(), &info)
	return info, err
}

func (cliDriver) PauseQueue(ctx context.Context, e behavior.Endpoint, queue string) (bool, error) {
	return false, runCommand(ctx, e, "", io.Discard, "queues", "pause", behavior.Topic, queue)
}

func (cliDriver) ResumeQueue(ctx context.Context, e behavior.Endpoint, queue string) error {
	return runCommand(ctx, e, "", io.Discard, "queues", "resume", behavior.Topic, queue)
}

func (cliDriver) RedriveQueue(ctx context.Context, e behavior.Endpoint, queue string) error {
	return runCommand(ctx, e, "", io.Discard, "dlq", "redrive", behavior.Topic, "--queue", queue, "--yes")
}

func (cliDriver) Schedules(ctx context.Context, e behavior.Endpoint) (names []string, err error) {
	var stdout bytes.Buffer
	err = runCommand(ctx, e, "", &stdout, "cron", "ls", behavior.Topic, "-o", "json")
	for lines := json.NewDecoder(&stdout); err == nil && lines.More(); {
		var schedule struct{ Name string }
		err = lines.Decode(&schedule)
		names = append(names, schedule.Name)
	}
	return names, err
}

func (cliDriver) DeleteSchedule(ctx context.Context, e behavior.Endpoint, name string) error {
	return runCommand(ctx, e, "", io.Discard, "cron", "rm", behavior.Topic, name)
}

func (cliDriver) AwaitReply(ctx context.Context, e behavior.Endpoint, queue string, job behavior.Receipt) (bool, error) {
	address := client.Ack{Topic: behavior.Topic, Partition: job.Partition, Offset: job.Offset}.String()
	err := runCommand(ctx, e, "", io.Discard, "jobs", "status", queue, address, "--wait", "1m", "--require-worker")
	if exited(err, cli.ExitRuntime) && strings.Contains(err.Error(), "has no worker") {
		return false, nil
	}
	return true, err
}
