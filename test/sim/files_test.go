//go:build !skiplong

package sim

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// mistake does to a node's segment what a faulty broker might.
type mistake func(c *simCluster, n *node, segment string) error

// plantedMistake stores a message, and makes a mistake that no client notices.
type plantedMistake struct {
	*workload.Env
	cluster *simCluster
	make    mistake
}

func (w *plantedMistake) useCluster(c *simCluster) { w.cluster = c }

func (w *plantedMistake) Start(ctx context.Context) error {
	p, err := w.Connect(ctx, "writer")
	if err != nil {
		return err
	}
	if _, err := p.EnsureTopic(ctx, "planted", client.TopicPartitions(1)); err != nil {
		return err
	}
	producer, err := p.NewProducer()
	if err != nil {
		return err
	}
	_, err = producer.Send(ctx, client.Message{Topic: "planted", Value: []byte("value")})
	return err
}

func (w *plantedMistake) Drain(context.Context) error { return nil }

func (w *plantedMistake) Check(ctx context.Context) error {
	n := w.cluster.nodes[0]
	if err := w.make(w.cluster, n, segmentsOf(n.Disk)[0]); err != nil {
		return err
	}
	return w.cluster.recover(ctx)
}

func TestMistakesInTheFilesOfANodeFailASeed(t *testing.T) {
	changeByte := func(_ *simCluster, n *node, segment string) error {
		return invertByte(n.Disk, segment, protocol.HeaderSize+4)
	}
	for name, c := range map[string]struct {
		mistake mistake
		scrubs  bool
		broken  model.Rule // empty = none
	}{
		"damage that nobody reads": {mistake: changeByte, broken: "files/damage"},
		"damage that is repaired": {scrubs: true, broken: "files/reported", mistake: func(c *simCluster, n *node, segment string) error {
			defer c.pass(20 * time.Second)
			return changeByte(c, n, segment)
		}},
		"damage by a fault": {scrubs: true, mistake: func(c *simCluster, n *node, _ string) error {
			damageSegment(c, n, c.run.Rand("damage"))
			return nil
		}},
		"deleted file": {broken: "files/deleted", mistake: func(_ *simCluster, n *node, _ string) error {
			if _, err := n.Disk.Create("leaked"); err != nil {
				return err
			}
			return n.Disk.Remove("leaked")
		}},
		"file that outlives its broker": {broken: "files/closed", mistake: func(c *simCluster, n *node, segment string) error {
			_, err := n.Disk.Open(segment)
			c.end(n, n.Kill)
			return err
		}},
	} {
		t.Run(name, func(t *testing.T) {
			const seedWithThreeNodes = 10
			kind := workload.Kind{Name: "planted", Percent: 100, New: func(e *workload.Env) workload.Workload {
				return &plantedMistake{Env: e, make: c.mistake}
			}}
			o := Options{Seed: seedWithThreeNodes, Workloads: []workload.Kind{kind}, Without: []string{"faults", "final_power_cut"}}
			if c.scrubs {
				o.With = []string{"frequent_scrub"}
			} else {
				o.Without = append(o.Without, "frequent_scrub")
			}
			violations := Run(t, o).Violations
			if c.broken == "" {
				require.Empty(t, violations)
				return
			}
			require.NotEmpty(t, violations)
			require.Equal(t, c.broken, violations[0].Rule, violations.Describe())
		})
	}
}
