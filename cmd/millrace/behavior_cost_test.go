package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/millrace-mq/millrace/test/testenv/behavior"
)

func TestCostsOnTheCommandLine(t *testing.T) {
	d := cliDriver{t.TempDir()}
	behavior.Measure(t, behavior.Subject{
		Name:      "cli",
		Interface: behavior.Interface{Driver: d, Status: statusOnTheCommandLine, Declare: declareOnTheCommandLine},
		Batch:     producingLines(),
		Atomic:    producingLines("--atomic"),
		Consume:   d.consumeLoad,
		Lists: map[behavior.Feature]behavior.Lister{
			behavior.ListWaiting: countingLines("peek TOPIC --queue QUEUE -n 0"),
			behavior.ListDead:    countingLines("dlq export TOPIC"),
			behavior.ListDelayed: countingLines("delay peek TOPIC -n 10000"),
			behavior.ListTraced:  countingLines("trace TOPIC --key " + behavior.SoughtKey),
			behavior.ListFound:   countingLines("search " + behavior.SoughtKey),
			behavior.ListQueues:  countingLines("queues ls TOPIC"),
			behavior.ListTopics:  countingLines("topics ls"),
		},
	})
}

func producingLines(flags ...string) behavior.Sender {
	return func(ctx context.Context, e behavior.Endpoint, messages []behavior.Message) error {
		args := append([]string{"produce", behavior.Topic, "--input", "json"}, flags...)
		if delay := messages[0].Delay; delay > 0 {
			args = append(args, "--delay", delay.String())
		}
		return runCommand(ctx, e, behavior.JSONLines(messages), io.Discard, args...)
	}
}

// consumeLoad prints the jobs. Only a job that fails needs a process of its own.
func (d cliDriver) consumeLoad(ctx context.Context, e behavior.Endpoint, l behavior.Load) error {
	if l.Step.Result == behavior.Fail {
		return l.Work(ctx, e, d)
	}
	args := []string{"consume", behavior.Topic, "--queue", l.Queue, "-n", fmt.Sprint(l.Deliveries)}
	return runCommand(ctx, e, "", io.Discard, args...)
}

func countingLines(command string) behavior.Lister {
	return func(ctx context.Context, e behavior.Endpoint, queue string) (int, error) {
		line := strings.NewReplacer("TOPIC", behavior.Topic, "QUEUE", queue).Replace(command)
		var stdout bytes.Buffer
		err := runCommand(ctx, e, "", &stdout, strings.Fields(line+" -o json")...)
		return bytes.Count(stdout.Bytes(), []byte("\n")), err
	}
}
