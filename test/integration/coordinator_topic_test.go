package integration

import (
	"fmt"
	"io/fs"
	"path"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/catalog"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/annotate"
	"github.com/millrace-mq/millrace/protocol/operation"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/clustertest"
	"github.com/millrace-mq/millrace/test/testenv/soak"
)

// zeros is the arguments of a request, with every number 0 and every name "q".
type zeros []annotate.MessageField

func (fields zeros) AppendTo(dst []byte) []byte {
	for _, f := range fields {
		size, number := map[string]int{"u8": 1, "u16": 2, "u32": 4, "list": 4, "u64": 8}[f.Type]
		switch {
		case number:
			dst = append(dst, make([]byte, size)...)
		case f.Type == "str":
			dst = protocol.AppendStr(dst, "q")
		default:
			for _, m := range annotate.Messages {
				if strings.EqualFold(m.Name, f.Type) {
					dst = zeros(m.Fields).AppendTo(dst)
				}
			}
		}
	}
	return dst
}

func TestClientsCannotReachTheCoordinatorsTopic(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		cl := clustertest.Start(t).Client()
		p := transactionalProducer(t, cl, "x")
		for _, row := range operation.Table {
			if row.Scope != operation.Topic && row.Scope != operation.OpenTopic {
				continue
			}
			var args zeros
			if spec := annotate.ArgsOf(protocol.Opcode(row.Opcode)); spec != nil {
				args = spec.Fields
			}
			err := raw.Of(cl).Ask(t.Context(), protocol.Opcode(row.Opcode), txn.Topic, args, nil)
			require.Error(t, err, row.Name)
			require.Contains(t, []protocol.Code{protocol.BadName, protocol.BadRequest}, protocol.AsError(err).Code, "%s: %v", row.Name, err)
		}
		info, err := cl.DescribeTransaction(t.Context(), "x")
		require.NoError(t, err)
		add := txn.Add{Producer: txn.Producer{ID: info.ProducerID}, Partitions: []txn.Partition{{Topic: txn.Topic}}}
		require.ErrorIs(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnAdd, "x", &add, nil), protocol.BadName)

		commit(t, p, "a1")
		var names []string
		for topic, err := range cl.Topics(t.Context()) {
			require.NoError(t, err)
			names = append(names, topic.Name)
		}
		require.Equal(t, []string{"a"}, names)
	})
}

func TestReadingCreatesNoCoordinator(t *testing.T) {
	standalone(t, func(t *testing.T, b *brokertest.Broker, c *client.Client) {
		for _, err := range c.Transactions(t.Context()) {
			require.Fail(t, "there is no ID", "%v", err)
		}
		require.ErrorIs(t, c.AbortTransaction(t.Context(), "x"), protocol.UnknownTransaction)
		require.EqualValues(t, 2, statOf(t, b.Broker, "partitions"))
	})
}

// startCoordinators runs three nodes, or a standalone broker if the options say so.
func startCoordinators(t *testing.T, o clustertest.Options) *clustertest.Cluster {
	if !o.Standalone {
		return clustertest.Start(t, o)
	}
	c := clustertest.New(t, o)
	c.NewNode().Start()
	return c
}

// bytesBelow returns the size of the files in a directory and its subdirectories.
func bytesBelow(t *testing.T, disk vfs.FS, dir string) (size int64) {
	entries, err := disk.ReadDir(dir)
	if err != nil {
		require.ErrorIs(t, err, fs.ErrNotExist)
	}
	for _, e := range entries {
		if e.Dir {
			size += bytesBelow(t, disk, path.Join(dir, e.Name))
		} else {
			size += e.Size
		}
	}
	return size
}

func TestStorageIsBoundedAndIdleCoordinatorsWriteNothing(t *testing.T) {
	for _, nodes := range soak.Layouts(1, 3) {
		t.Run(fmt.Sprint(nodes), func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				var flushes atomic.Int64
				c := startCoordinators(t, clustertest.Options{Standalone: nodes == 1, Fault: func(_ *clustertest.Node, op vfs.Op) error {
					if op.Kind == vfs.OpSync && strings.Contains(op.Name, txn.Topic) {
						flushes.Add(1)
					}
					return nil
				}})
				cl := c.Client()
				wide, id := strings.Repeat("w", 200), strings.Repeat("x", 255)
				create(t, cl, 16, wide)
				transactionalProducer(t, cl, id)
				var add txn.Add
				require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnInit, id, &txn.Init{Timeout: time.Minute}, &add.Producer))
				for n := range uint32(16) {
					add.Partitions = append(add.Partitions, txn.Partition{Topic: wide, Number: n})
				}
				for range 500 {
					require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnAdd, id, &add, nil))
					require.NoError(t, raw.Of(cl).Ask(t.Context(), protocol.OpTxnEnd, id, &txn.EndRequest{Producer: add.Producer, RaiseEpoch: true}, &add.Producer))
				}
				stored := func(n *clustertest.Node) int64 {
					entries, err := n.Disk.ReadDir(catalog.Root)
					require.NoError(t, err)
					require.True(t, strings.HasPrefix(entries[0].Name, txn.Topic))
					return bytesBelow(t, n.Disk, path.Join(catalog.Root, entries[0].Name))
				}
				synctest.Wait() // the node may be a follower that is still writing
				used := stored(c.Nodes[0])
				testenv.Sleep(2 * time.Minute)
				for _, n := range c.Nodes {
					require.Less(t, stored(n), used-2<<20, "retention has removed the oldest records")
				}

				before := flushes.Load()
				for range 3 {
					c.Advance(48 * time.Hour)
					testenv.Sleep(time.Minute)
				}
				require.Equal(t, before, flushes.Load())

				for _, n := range c.Nodes {
					n.Kill()
					n.Start()
				}
				info, err := cl.DescribeTransaction(t.Context(), id)
				require.NoError(t, err)
				require.EqualValues(t, 501, info.Epoch)
			})
		})
	}
}
