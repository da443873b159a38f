package client_test

import (
	"bytes"
	"fmt"
	"iter"
	"runtime"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/internal/invariants"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// reusingReader is the one of recordReaders that reuses its buffers. A group's records stay valid.
const reusingReader = "read"

// recordReaders are the two ways to read topic t from its start, with a credit of 1 MiB.
var recordReaders = map[string]func(*testing.T, *client.Client) iter.Seq[*client.Record]{
	reusingReader: func(t *testing.T, c *client.Client) iter.Seq[*client.Record] {
		return func(yield func(*client.Record) bool) {
			for r, err := range c.Read(within(t), "t", client.CreditBytes(1<<20), client.ReuseBuffers()) {
				if err != nil {
					t.Fatal(err)
				}
				if !yield(r) {
					return
				}
			}
		}
	},
	"group": func(t *testing.T, c *client.Client) iter.Seq[*client.Record] {
		return func(yield func(*client.Record) bool) {
			for b, err := range joinGroup(t, c, client.GroupCredit(1<<20)).Batches(within(t)) {
				require.NoError(t, err)
				for r := range b.Records() {
					if !yield(r) {
						return
					}
				}
			}
		}
	},
}

// forEachReader runs a test for each of recordReaders, on a plain and on a compressed topic.
func forEachReader(t *testing.T, test func(t *testing.T, name string, topic []client.TopicOption)) {
	topics := map[string][]client.TopicOption{"plain": nil, "lz4": {client.TopicCompression(protocol.CompressionLZ4)}}
	for name := range recordReaders {
		for kind, topic := range topics {
			t.Run(fmt.Sprint(name, "-", kind), func(t *testing.T) { test(t, name, topic) })
		}
	}
}

var kilobyteValue = bytes.Repeat([]byte("0123456789"), 100)

// publishFrames creates topic t, and publishes frames whose records have kilobyteValue.
func publishFrames(t *testing.T, c *client.Client, topic []client.TopicOption, frames, records int) {
	_, err := c.EnsureTopic(within(t), "t", topic...)
	require.NoError(t, err)
	p := producer(t, c)
	var b client.Batch
	for range frames {
		for range records {
			require.NoError(t, b.Add(nil, kilobyteValue))
		}
		require.NoError(t, p.AsyncBatch("t", 0, &b, nil))
	}
	require.NoError(t, p.Close(within(t)))
}

func TestReadingLargeFramesReusesMemory(t *testing.T) {
	forEachReader(t, func(t *testing.T, name string, topic []client.TopicOption) {
		system.Isolated(t, func(t *testing.T) {
			const frames, records = 48, 48_000
			_, c := openTCP(t)
			publishFrames(t, c, topic, frames, records/frames)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			seen := 0
			for range recordReaders[name](t, c) {
				if seen++; seen == records {
					break
				}
			}
			runtime.ReadMemStats(&after)
			require.Less(t, after.Mallocs-before.Mallocs, uint64(records/5), "some for each frame, and the broker's")
			if name == reusingReader {
				require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(frames/3<<20), "the buffers for the credit, but none for each frame")
			}
		})
	})
}

// numberedValue is a value of that size which differs for each offset.
func numberedValue(offset uint64, size int) []byte { return fmt.Appendf(nil, "%0*d", size, offset) }

// publishNumbered creates topic t, and publishes records with numberedValue in frames of perFrame records.
func publishNumbered(t *testing.T, c *client.Client, topic []client.TopicOption, records, perFrame, size int) {
	_, err := c.EnsureTopic(within(t), "t", topic...)
	require.NoError(t, err)
	p := producer(t, c, client.BatchRecords(perFrame))
	for offset := range uint64(records) {
		require.NoError(t, p.Async(client.Message{Topic: "t", Value: numberedValue(offset, size)}, nil))
	}
	require.NoError(t, p.Close(within(t)))
}

func TestCollectedRecordsStayValid(t *testing.T) {
	for _, shape := range []struct{ records, perFrame, size int }{
		{records: 5000, perFrame: 3, size: 100},
		{records: 5000, perFrame: 500, size: 100},
		{records: 600, perFrame: 7, size: 10_000},
	} {
		forEachReader(t, func(t *testing.T, name string, topic []client.TopicOption) {
			testenv.Run(t, func(t *testing.T) {
				c, err := client.Open(invariants.WithPoison(within(t)), testenv.Start(t).Addr(), onMemnet)
				require.NoError(t, err)
				defer c.Close()
				publishNumbered(t, c, topic, shape.records, shape.perFrame, shape.size)
				var all []*client.Record
				requireValid := func(from, to int) {
					for i := from; i < to; i++ {
						if all[i].Offset != uint64(i) || all[i].Topic != "t" || !bytes.Equal(numberedValue(uint64(i), shape.size), all[i].Value) {
							t.Fatalf("record %d has changed after %d records", i, len(all))
						}
					}
				}
				if name == "group" {
					for b, err := range joinGroup(t, c).Batches(within(t)) {
						require.NoError(t, err)
						all = slices.AppendSeq(all, b.Records())
						requireValid(int(b.First()), int(b.End()))
						if len(all) == shape.records {
							break
						}
					}
					return
				}
				for r, err := range c.Read(within(t), "t", client.Until(protocol.End), client.CreditBytes(64<<10)) {
					require.NoError(t, err)
					all = append(all, r)
				}
				requireValid(0, shape.records)
			})
		})
	}
}

func TestReadingAllocatesNothingPerRecord(t *testing.T) {
	forEachReader(t, func(t *testing.T, name string, topic []client.TopicOption) {
		system.Isolated(t, func(t *testing.T) {
			const records = 200_000
			_, c := openTCP(t)
			publishNumbered(t, c, topic, records, 1000, 100)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			for r := range recordReaders[name](t, c) {
				if r.Offset == records-1 {
					break
				}
			}
			runtime.ReadMemStats(&after)
			require.Less(t, after.Mallocs-before.Mallocs, uint64(records/20))
			if name == reusingReader {
				require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(records*80), "less than a Record for each")
			}
		})
	})
}

func TestPoisonShowsARecordThatIsKeptTooLong(t *testing.T) {
	forEachReader(t, func(t *testing.T, name string, topic []client.TopicOption) {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			c, err := client.Open(invariants.WithPoison(within(t)), b.Addr(), onMemnet)
			require.NoError(t, err)
			defer c.Close()
			publishFrames(t, c, topic, 1, 1000)
			var kept []byte
			for r := range recordReaders[name](t, c) {
				require.True(t, bytes.Equal(kilobyteValue, r.Value))
				if r.Offset == 999 {
					kept = r.Value
				}
				released := kept != nil && !bytes.Equal(kilobyteValue, kept)
				if released || r.Offset == 4999 {
					break
				}
				// A frame that arrived early could fill the released buffer with the same bytes again.
				switch r.Offset % 1000 {
				case 999:
					publishFrames(t, c, topic, 1, 1)
				case 0:
					if kept != nil {
						publishFrames(t, c, topic, 1, 999)
					}
				}
			}
			require.Equal(t, name == reusingReader, !bytes.Equal(kilobyteValue, kept), "whether the kept record has changed")
		})
	})
}
