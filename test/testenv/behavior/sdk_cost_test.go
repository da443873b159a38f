//go:build clients

package behavior

import (
	"context"
	"errors"
	"testing"
)

func TestCostsOfTheSDKs(t *testing.T) {
	SkipUnlessMeasuring(t, "python", "typescript")
	for _, k := range installSDKs(t) {
		in, pid := k.startDriver(t, k.handlers[0])
		d := in.Driver.(sdkDriver)
		Measure(t, Subject{Name: k.name, Speak: HTTP, Interface: in, PID: pid,
			Batch: d.batch, Atomic: d.atomic, Consume: d.consume, Replay: d.replay})
	}
}

func (d sdkDriver) batch(ctx context.Context, e Endpoint, messages []Message) error {
	outcomes, err := d.publishMany(ctx, e, true, messages)
	for _, o := range outcomes {
		if o.Error != "" {
			return errors.New(o.Error)
		}
	}
	return err
}

func (d sdkDriver) atomic(ctx context.Context, e Endpoint, messages []Message) error {
	args := fields{"method": "POST", "path": "/v1/transactions", "body": transactionOf(messages)}
	return d.call(ctx, e, "request", args, nil, nil)
}

// consume and replay report no single message, which would cost the program more than its client does.
func (d sdkDriver) consume(ctx context.Context, e Endpoint, l Load) error {
	args := fields{"queue": l.Queue, "concurrency": l.Slots, "size": l.SetSize, "deliveries": l.Deliveries,
		"end": endingOf(0, Worker{}, l.Step), "step": stepValue}
	return d.call(ctx, e, "consume", args, nil, nil)
}

func (d sdkDriver) replay(ctx context.Context, e Endpoint, n int) error {
	return d.call(ctx, e, "replay", fields{"bytes_wanted": n * len(usualValue)}, nil, nil)
}
