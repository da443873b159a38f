package cluster

import (
	"context"
	"sync"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/internal/bit"
	"github.com/millrace-mq/millrace/protocol/adminwire"
)

// laggardsAge is how long the result of one survey is reused to answer TOPIC_REPLICAS. Every Kafka client causes that
// request, and any user may send it.
const laggardsAge = 5 * time.Second

// laggards caches the replicas that are not in sync, which only their leaders know.
type laggards struct {
	mu     sync.Mutex
	latest *laggardSurvey
}

type laggardSurvey struct {
	began   time.Time
	done    chan struct{}
	lagging map[replicaOn]bool // immutable once done is closed
}

// lagging returns the replicas that are not in sync, or nil if ctx ends first. Finding them takes a request to every
// node, and any client can cause this call, so a result is reused for laggardsAge. Concurrent callers share one survey,
// which takes at most an election timeout.
func (n *Node) lagging(ctx context.Context) map[replicaOn]bool {
	n.laggards.mu.Lock()
	s := n.laggards.latest
	stale := s == nil || time.Since(s.began) >= laggardsAge
	if stale {
		s = &laggardSurvey{began: time.Now(), done: make(chan struct{})}
		n.laggards.latest = s
	}
	n.laggards.mu.Unlock()
	if stale {
		s.lagging = n.findLagging()
		close(s.done)
	}
	select {
	case <-s.done:
		return s.lagging
	case <-ctx.Done():
		return nil
	}
}

// findLagging asks all nodes about their replicas, and returns the replicas of partitions that are not in sync. A new
// replica that is still copying does not count while the replica that it replaces is in sync, so a healthy move does
// not look like a lost copy.
func (n *Node) findLagging() map[replicaOn]bool {
	ctx, cancel := context.WithTimeout(n.life, n.options.ElectionTimeout)
	defer cancel()
	s, lagging := n.survey(ctx, 0), map[replicaOn]bool{}
	for id := range s.views {
		if id == meta.Group {
			continue
		}
		placement := n.placementOf(id)
		// During a move, each leaving replica that is in sync stands in for one new replica that is not.
		standIns := 0
		for _, r := range s.replicas(id, placement.Leaving, 0) {
			standIns += int(bit.Of[uint64](r.State.Current()))
		}
		for _, r := range s.replicas(id, placement.Replicas, len(placement.Replicas)) {
			switch {
			case r.State.Current():
			case standIns > 0:
				standIns--
			default:
				lagging[replicaOn{id, r.Node}] = true
			}
		}
	}
	return lagging
}

// CountReplicas implements service.Cluster. It returns a function that counts the replicas in sync for each
// partition of a topic. The lagging replicas are looked up once, so that a request about many topics needs only one
// survey of the nodes.
func (f forwarding) CountReplicas(ctx context.Context) func(string) []adminwire.ReplicaCount {
	lagging := f.n.lagging(ctx)
	return func(topic string) []adminwire.ReplicaCount {
		routes, err := f.n.Routes(topic)
		if err != nil {
			return nil
		}
		return adminwire.CountReplicas(routes, func(partition uint32, node uint64) bool {
			return lagging[replicaOn{meta.PartitionID{Topic: routes.Topic, Partition: partition}, meta.NodeID(node)}]
		})
	}
}
