package sim

import (
	"context"
	"errors"
	"math/rand/v2"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

const recoveryTopic = "ledger"

// checkRecovery crashes a standalone broker right after a refused write, and may damage one of its messages. With no
// other copy, that loses data, so it happens after the other checks and in a topic of its own.
func (r *run) checkRecovery(ctx context.Context) error {
	c, rng := r.cluster, r.Rand("recovery")
	n := c.nodes[0]
	p, err := r.env.Connect(ctx, "bookkeeper")
	if err != nil {
		return err
	}
	producer, err := p.NewProducer(client.NoRetry())
	if err != nil {
		return err
	}
	var history model.Recovery
	publish := func() {
		value := slices.Repeat([]byte{byte(len(history.Publishes))}, 1+rng.IntN(3000))
		call, err := r.env.Call(func() error {
			_, err := producer.Send(ctx, client.Message{Topic: recoveryTopic, Value: value})
			return err
		})
		r.Note(p.Name, "publishes message %d, error %v", len(history.Publishes), err)
		history.Publishes = append(history.Publishes, call)
	}
	for range 5 + rng.IntN(20) {
		publish()
	}
	r.BeginOutage("disk_full")
	n.disk.inject(diskFault{kinds: writeCalls, effect: partialFailure(rng, syscall.ENOSPC)})
	publish()
	c.end(n, n.Kill)
	if history.Damaged = r.On("recovery.damage", 50); history.Damaged {
		if err := damageFirstMessage(n); err != nil {
			return err
		}
	}
	c.heal()
	err = workload.Eventually(ctx, func() error { return readRecovered(ctx, p, &history) })
	r.Report(history.Check())
	r.Reach("recovery after a refused write")
	return err
}

func damageFirstMessage(n *node) error {
	segments := segmentsOf(n.Disk)
	i := slices.IndexFunc(segments, func(name string) bool { return strings.Contains(name, recoveryTopic) })
	n.harm.damage(path.Dir(segments[i]))
	return invertByte(n.Disk, segments[i], protocol.HeaderSize+4)
}

func readRecovered(ctx context.Context, p *workload.Process, history *model.Recovery) error {
	history.Read, history.Reported = nil, 0
	for record, err := range p.Read(ctx, recoveryTopic, client.From(protocol.Start), client.Until(protocol.End), client.SkipCorrupt()) {
		damage, isDamage := errors.AsType[*client.CorruptError](err)
		switch {
		case isDamage:
			history.Reported += int(damage.To - damage.From)
		case err != nil:
			return err
		default:
			history.Read = append(history.Read, int(record.Value[0]))
		}
	}
	return nil
}

// partialFailure returns the effect of a disk fault. A write may store any part of its bytes before it fails.
func partialFailure(rng *rand.Rand, cause error) func(vfs.Op) error {
	share := workload.OneOf(rng, 0, rng.Float64(), 1)
	return func(op vfs.Op) error {
		if op.Kind != vfs.OpWrite && op.Kind != vfs.OpWritev {
			return cause
		}
		return vfs.ShortWrite{N: int(share * float64(op.Size)), Err: cause}
	}
}
