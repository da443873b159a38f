package consume

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// fixture is a broker with topic t: two partitions of 20 messages, each partition in several segments.
type fixture struct {
	*brokertest.Broker
	t      *testing.T
	client *client.Client
	id     uint64
	onOpen func(vfs.FS) // runs before the broker opens its disk
}

func newFixture(t *testing.T) *fixture {
	f := &fixture{t: t, onOpen: func(vfs.FS) {}}
	f.Broker = testenv.Start(t, brokertest.Options{Broker: func(o *broker.Options) { f.onOpen(o.FS) }})
	f.client = f.Client()
	f.create(20)
	return f
}

func (f *fixture) create(count int) {
	info, err := f.client.CreateTopic(f.t.Context(), "t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 2}, {ID: protocol.SettingSegmentBytes, Value: 64 << 10}}, false)
	require.NoError(f.t, err)
	f.id = info.ID
	p, err := f.client.NewProducer()
	require.NoError(f.t, err)
	for i := range uint32(2 * count) {
		_, err := p.Send(f.t.Context(), client.Message{Topic: "t", Partition: client.Partition(i % 2), Value: make([]byte, 10_000)})
		require.NoError(f.t, err)
	}
	require.NoError(f.t, p.Close(f.t.Context()))
}

// removeSegment restarts the broker without one file of partition 1; a negative number counts from the end.
func (f *fixture) removeSegment(number int) {
	f.onOpen = func(disk vfs.FS) {
		dir := fmt.Sprintf("topics/t.%016x/1/", f.id)
		list, err := disk.ReadDir(strings.TrimSuffix(dir, "/"))
		require.NoError(f.t, err)
		var names []string
		for _, e := range list {
			if strings.HasSuffix(e.Name, ".wal") {
				names = append(names, e.Name)
			}
		}
		slices.Sort(names)
		require.NoError(f.t, disk.Remove(dir+names[(number+len(names))%len(names)]))
	}
	f.Restart(true)
}

// consume runs the command on topic t, and fails the test if it hangs.
func (f *fixture) consume(ctx context.Context, stdout io.Writer, args string) (cli.ExitCode, string) {
	ctx, stop := context.WithTimeout(ctx, time.Minute)
	defer stop()
	var stderr system.Output
	code := cli.Run(ctx, []cli.Command{Command}, strings.Fields("consume t "+args), cli.World{Env: []string{"MILLRACE_ADDR=" + f.Addr()},
		Stdin: strings.NewReader(""), Stdout: stdout, Stderr: &stderr, Now: time.Now, Dialer: f.Dial})
	require.NotErrorIs(f.t, ctx.Err(), context.DeadlineExceeded, stderr.String())
	return code, stderr.String()
}

// committed is how many messages group g has committed.
func (f *fixture) committed() (sum uint64) {
	list, err := f.client.Committed(f.t.Context(), "g", "t")
	require.NoError(f.t, err)
	for _, s := range list {
		if s.Committed != protocol.NoStop {
			sum += s.Committed
		}
	}
	return sum
}

type writerFunc func([]byte) (int, error)

func (w writerFunc) Write(p []byte) (int, error) { return w(p) }

func TestReadOnlyPartitionEndsConsumeWithAnError(t *testing.T) {
	for _, segment := range []int{1, -1} {
		for _, args := range []string{"", "--follow", "--skip-corrupt", "-n 1000", "-g g", "-g g --to end", "--queue q", "--queue new", "--queue q --idle 1s"} {
			t.Run(fmt.Sprint("segment ", segment, " ", args), func(t *testing.T) {
				testenv.Run(t, func(t *testing.T) {
					f := newFixture(t)
					_, err := f.client.CreateSubscription(t.Context(), "t", protocol.SubscriptionSpec{Name: "q", From: protocol.Start}, false)
					require.NoError(t, err)
					f.removeSegment(segment)
					code, stderr := f.consume(t.Context(), io.Discard, "-q "+args)
					require.Equal(t, cli.ExitDamage, code, stderr)
					require.Contains(t, stderr, "t/1 is read-only")
					require.Contains(t, stderr, "millrace repair")
					if strings.HasPrefix(args, "-g") {
						require.EqualValues(t, 20, f.committed(), "the sound partition is read first")
					}
					code, stderr = f.consume(t.Context(), io.Discard, "--partition 0")
					require.Equal(t, cli.ExitOK, code, stderr)
				})
			})
		}
	}
}

func TestUnservedPartitionFailsAMember(t *testing.T) {
	for args, want := range map[string]cli.ExitCode{"--idle 10s": cli.ExitRuntime, "--to 20": cli.ExitRuntime, "-n 20": cli.ExitOK} {
		t.Run(args, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				f := newFixture(t)
				f.onOpen = func(disk vfs.FS) {
					require.NoError(t, disk.Rename(fmt.Sprintf("topics/t.%016x/1", f.id), "moved"))
				}
				f.Restart(true)
				var stdout system.Output
				code, stderr := f.consume(t.Context(), &stdout, "-g g -f %o\\n "+args)
				require.Equal(t, want, code, stderr)
				require.Contains(t, stderr, "group g cannot consume t/1")
				require.Len(t, strings.Fields(stdout.String()), 20, "the sound partition is read")
			})
		})
	}
}

func TestPartitionThatBecomesReadOnlyEndsARunningMember(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := newFixture(t)
		restarted := make(chan struct{})
		time.AfterFunc(7*time.Second, func() { f.removeSegment(1); close(restarted) })
		code, stderr := f.consume(t.Context(), io.Discard, "-g g")
		<-restarted
		require.Equal(t, cli.ExitDamage, code, stderr)
		require.Contains(t, stderr, "t/1 is read-only")
	})
}

func TestNothingIsCommittedOrAckedThatWasNotWritten(t *testing.T) {
	for _, form := range []string{"text", "json", "csv"} {
		t.Run(form, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				f := newFixture(t)
				closed := writerFunc(func([]byte) (int, error) { return 0, syscall.EPIPE })
				f.consume(t.Context(), closed, "-g g --to end -o "+form)
				require.Zero(t, f.committed())
				f.consume(t.Context(), closed, "--queue q --idle 1s -o "+form)
				info, err := f.client.DescribeSubscription(t.Context(), "t", "q")
				require.NoError(t, err)
				require.EqualValues(t, 40, info.Counts.Ready)
			})
		})
	}
}

func TestMemberInterruptedBeforeTheFirstRecordOfABatchLeavesTheLoop(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := newFixture(t)
		g, err := f.client.JoinGroup("g", []string{"t"})
		require.NoError(t, err)
		var m groupConsumer
		m.interrupted.Store(true)
		for b, err := range g.Batches(t.Context()) {
			require.NoError(t, err)
			enough, err := m.processBatch(t.Context(), b)
			require.NoError(t, err)
			require.True(t, enough)
			break
		}
		require.Zero(t, f.committed())
	})
}

func TestGroupWithAnEndFailsWhenItsTopicIsRecreated(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		f := newFixture(t)
		recreated := make(chan struct{})
		time.AfterFunc(time.Second, func() {
			defer close(recreated)
			require.NoError(t, f.client.DeleteTopic(t.Context(), "t"))
			f.create(2)
		})
		code, stderr := f.consume(t.Context(), io.Discard, "-g g --to 30")
		<-recreated
		require.Equal(t, cli.ExitNotFound, code, stderr)
		require.Contains(t, stderr, "UNKNOWN_TOPIC")
	})
}

func TestQueueThatThrottlesItsWorkersIsNotTakenForEmpty(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		refuse := func(op string) error {
			if op == "POOL_SUBSCRIBE" {
				return &protocol.Error{Code: protocol.Throttled, Detail: "the queue is new"}
			}
			return nil
		}
		f := &fixture{t: t, Broker: testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.Refuse = refuse }})}
		code, stderr := f.consume(t.Context(), io.Discard, "--queue q --idle 1s")
		require.Equal(t, cli.ExitTimeout, code, stderr)
		require.Contains(t, stderr, "the queue is new")
	})
}
