package integration

import (
	"fmt"
	"testing"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/waits"
)

// withDistantNode returns a site in which a distant node leads every third partition.
func withDistantNode(t *testing.T, partitions int) *isolationSite {
	s := startIsolationSite(t, func(o *cluster.Options) { o.ElectionTimeout = 3 * time.Second }, nil)
	s.create(queues, client.TopicPartitions(partitions))
	s.Transfer("", 0, s.Nodes[0])
	for p := range partitions { // the distant node leads partition 0, which clients open first
		s.Transfer(waits.Topic, uint32(p), s.Nodes[(p+2)%3])
	}
	s.Nodes[2].SetRoundTrip(600 * time.Millisecond)
	testenv.Sleep(2 * time.Second)
	return s
}

func near(partition uint32, _ time.Time) bool { return partition%3 != 0 }

func TestDistantNodeDelaysOnlyItsPartitions(t *testing.T) {
	for _, partitions := range []int{3, 48} {
		t.Run(fmt.Sprint(partitions), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := withDistantNode(t, partitions)
				load := waits.New(t, partitions)
				s.consume(load)
				load.Publish(s.client(), 100*time.Millisecond)
				testenv.Sleep(20 * time.Second)
				load.Finish(waits.All)
				load.Check(near, 3*time.Second)
				load.Check(waits.All, 20*time.Second)
			})
		})
	}
}

func TestDeadNodeDelaysOnlyItsPartitions(t *testing.T) {
	faults := map[string]func(*clustertest.Node){"killed": (*clustertest.Node).Kill, "frozen": (*clustertest.Node).Freeze}
	for name, fail := range faults {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				const partitions = 6
				s := startIsolationSite(t, func(*cluster.Options) {}, nil)
				s.create(queues, client.TopicPartitions(partitions), client.TopicReplicas(1)) // no other node can take over
				s.Transfer("", 0, s.Nodes[0])
				dead := s.Nodes[2]
				survivors := waits.NotAt(s.Cluster, dead, partitions)
				load := waits.New(t, partitions)
				s.consume(load)
				load.Publish(s.client(), 100*time.Millisecond)
				testenv.Sleep(2 * time.Second)

				fail(dead)
				testenv.Sleep(15 * time.Second)
				s.Heal()
				if !dead.Running() {
					dead.Start()
				}
				testenv.Sleep(5 * time.Second)
				load.Finish(waits.All)
				load.Check(survivors, 3*time.Second) // a group waits once for the missing leaders
				load.Check(waits.All, time.Minute)
			})
		})
	}
}

func TestBacklogAtADistantNodeDoesNotSetThePace(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const partitions = 12
		s := withDistantNode(t, partitions)
		load := waits.New(t, partitions)
		load.Work("worker", s.client(), 4, 50*time.Millisecond)
		load.Work("forwarded-worker", s.client(client.Routing(false)), 1, 10*time.Millisecond)
		for range 4 {
			load.WorkOverHTTP("http-worker", s.web())
		}
		testenv.Sleep(5 * time.Second)
		load.Publish(s.client(), 20*time.Millisecond)
		testenv.Sleep(15 * time.Second)
		load.Finish(waits.All)
		load.Check(near, 2*time.Second)
		load.Check(waits.All, 45*time.Second)
	})
}
