package coordinator

import (
	"context"
	"encoding/json"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/server/forward"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// The nodes of a hungCluster.
const (
	hungNode uint64 = 1 + iota
	soundNode
)

// hungCluster is a cluster whose metadata leader has a hung disk. Both nodes serve the same broker.
type hungCluster struct {
	forward.Cluster // the methods that coordinators do not use

	hangs   verb          // calls that block on hungNode
	resumed chan struct{} // closed when the disk works again
	leader  atomic.Uint64 // of all partitions; soundNode once a call has blocked
	handler func(context.Context, []byte) ([]byte, error)
}

func (c *hungCluster) Self() uint64                       { return hungNode }
func (c *hungCluster) MetaLeader() uint64                 { return hungNode }
func (c *hungCluster) Leader(uint64, uint32) uint64       { return c.leader.Load() }
func (c *hungCluster) Leaders() []uint64                  { return []uint64{c.leader.Load()} }
func (c *hungCluster) Leaderless(int) []forward.Partition { return nil }
func (c *hungCluster) Sync(context.Context) error         { return nil }
func (c *hungCluster) Changed() <-chan struct{}           { return nil }

func (c *hungCluster) Handle(_ protocol.Opcode, handler func(context.Context, []byte) ([]byte, error)) {
	c.handler = handler
}

func (c *hungCluster) Call(ctx context.Context, node uint64, _ protocol.Opcode, request []byte) ([]byte, error) {
	var asked call
	if err := json.Unmarshal(request, &asked); err != nil {
		return nil, err
	}
	if node == hungNode && asked.Verb == c.hangs {
		c.leader.Store(soundNode)
		<-c.resumed // a write does not return when ctx ends
		return nil, errNotLed
	}
	return c.handler(ctx, request)
}

func TestGroupMovesToNewLeadersWhileTheCoordinatorsDiskHangs(t *testing.T) {
	for _, hangs := range []verb{verbOwn, verbStates} {
		t.Run(string(hangs), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }, Upkeep: time.Hour})
				require.NoError(t, err)
				_, err = b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1}})
				require.NoError(t, err)
				c := &hungCluster{hangs: hangs, resumed: make(chan struct{})}
				c.leader.Store(hungNode)
				w := &world{b, NewMember(b, nil, c, b.OpenRosters())}
				defer func() { require.NoError(t, w.close()) }()
				defer close(c.resumed)

				var assigned atomic.Int64
				joined := make(chan error, 1)
				go func() {
					_, _, err := w.Join("g", &protocol.GroupJoin{Member: 1, SessionMillis: 60_000, Topics: []string{"t"}}, MemberOptions{
						Push: func(p *protocol.GroupPush) {
							for _, a := range p.Assign {
								assigned.Add(int64(len(a.Items)))
							}
						},
						End: func(*protocol.Error) {},
					})
					joined <- err
				}()
				require.Eventually(t, func() bool { return len(joined) == 1 }, 2*callTimeout, longestSleep, "Join has not returned")
				require.NoError(t, <-joined)
				require.Eventually(t, func() bool { return assigned.Load() == 1 }, 2*callTimeout, longestSleep, "the partition is not assigned")
				require.Equal(t, soundNode, c.leader.Load(), "no call blocked")
			})
		})
	}
}
