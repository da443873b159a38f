package broker

import (
	"fmt"
	"math"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestBlockedReadOfOnePartitionDelaysNoOtherTimer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var c clock
		var cost diskCost
		b := cost.open(t, vfs.NewMem(), &c)
		cold, hot := obtain(t, b, "cold"), obtain(t, b, "hot")
		scheduleOne(t, cold, c.now()+second, "cold")
		scheduleOne(t, hot, c.now()+2*second, "hot")
		disk := make(chan struct{})
		defer close(disk)
		cost.onRead.Store(new(func() { <-disk }))
		for range 2 {
			c.ns.Add(second)
			time.Sleep(time.Second)
		}
		require.Zero(t, cold.PartLog().Visible().Offset)
		require.EqualValues(t, 1, hot.PartLog().Visible().Offset)
	})
}

func TestTimersOfManyPartitionsFireInOrderAndEndWithTheirTopic(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const partitions = 50
		var c clock
		b := open(t, at(vfs.NewMem(), &c))
		topic, err := b.Create("t", protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: partitions}})
		require.NoError(t, err)
		order := rand.New(rand.NewPCG(1, 1)).Perm(partitions)
		for n, p := range topic.Partitions() {
			scheduleOne(t, p, c.now()+3600*second, "distant")
			scheduleOne(t, p, c.now()+int64(1+order[n])*second, "near")
		}
		for passed := 1; passed <= partitions; passed++ {
			c.ns.Add(second)
			time.Sleep(time.Second)
			for n, p := range topic.Partitions() {
				require.Equal(t, order[n] < passed, p.PartLog().Visible().Offset == 1, "partition %d after %d s", n, passed)
			}
		}
		require.NoError(t, b.Delete("t"))
		require.EqualValues(t, math.MaxInt64, b.Due())
	})
}

// releaseInRandomOrder returns how many times their size the broker reads to release n delayed messages.
func releaseInRandomOrder(t testing.TB, n, valueBytes int) float64 {
	var c clock
	var cost diskCost
	b := cost.open(t, vfs.NewMem(), &c)
	p := obtain(t, b, "t")
	value := strings.Repeat("x", valueBytes)
	for _, place := range rand.New(rand.NewPCG(1, 1)).Perm(n) {
		_, _, err := p.Schedule(delayed(t, c.now()+second+int64(place)*1000, value), false)
		require.NoError(t, err)
	}
	stored, _ := p.Log().Size()
	cost.readBytes.Store(0)
	c.ns.Add(10 * second)
	for b.Tick() {
	}
	require.EqualValues(t, n, p.Log().Written().Offset)
	return float64(cost.readBytes.Load()) / float64(stored)
}

func TestDelayedMessagesInRandomOrderAreReadOnlyAFewTimes(t *testing.T) {
	require.Less(t, releaseInRandomOrder(t, 10_000, 100), 6.0)
	require.Less(t, releaseInRandomOrder(t, 2000, 1000), 6.0)
}

func BenchmarkScaleRandomRelease(b *testing.B) {
	for _, n := range []int{30_000, 300_000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) { b.ReportMetric(releaseInRandomOrder(b, n, 100), "read/stored") })
	}
}

// BenchmarkScaleDistantTimers compares the CPU time of a message with a short delay before and after that many other
// partitions have got a timer for tomorrow.
func BenchmarkScaleDistantTimers(b *testing.B) {
	for _, n := range []int{400, 4000} {
		b.Run(fmt.Sprint(n), func(b *testing.B) {
			now := func() int64 { return time.Now().UnixNano() }
			broker := open(b, Options{FS: vfs.NewMem(), Now: now, Upkeep: -1})
			var others []*Partition
			for i := range n / 400 {
				topic, err := broker.Create(fmt.Sprint("other", i), protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 400}})
				require.NoError(b, err)
				others = append(others, topic.Partitions()...)
			}
			busy := obtain(b, broker, "busy")
			measure := func(delay time.Duration) time.Duration {
				for _, p := range others {
					scheduleOne(b, p, now()+int64(delay), "x")
				}
				time.Sleep(time.Second)
				runtime.GC()
				const messages = 300
				before := processTime(b)
				for range messages {
					end := busy.PartLog().Visible().Offset
					scheduleOne(b, busy, now()+int64(2*time.Millisecond), "x")
					for busy.PartLog().Visible().Offset == end {
						time.Sleep(5 * time.Millisecond)
					}
				}
				return (processTime(b) - before) / messages
			}
			without, with := measure(0), measure(24*time.Hour)
			b.ReportMetric(float64(with.Microseconds()), "cpu-µs/timer")
			b.ReportMetric(float64(with)/float64(without), "with/without")
		})
	}
}

// processTime returns the CPU time that the process has used.
func processTime(t testing.TB) time.Duration {
	user, system, err := platform.CPUTime()
	require.NoError(t, err)
	return user + system
}

func TestRemovingTheFilesOfATopicDelaysNoOtherChange(t *testing.T) {
	var b *Broker
	removals, deleting := 0, false
	b = open(t, options(vfs.Fault(vfs.NewMem(), func(op vfs.Op) error {
		if op.Kind == vfs.OpRemoveAll && deleting {
			removals++
			require.True(t, b.admin.TryLock())
			b.admin.Unlock()
		}
		return nil
	})))
	obtain(t, b, "t")
	deleting = true
	require.NoError(t, b.Delete("t"))
	deleting = false
	require.Equal(t, 1, removals)
}
