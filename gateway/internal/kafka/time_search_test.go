package kafka

import (
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
	"github.com/millrace-mq/millrace/test/testenv"
)

// produceTimes publishes records that are about a second apart, not all in order, starting at a distance from now.
func (e *env) produceTimes(n int, from time.Duration) (sent []*kgo.Record) {
	random := rand.New(rand.NewPCG(1, 2))
	for i := range n {
		at := time.Now().Add(from + time.Duration(i+random.IntN(5))*time.Second)
		sent = append(sent, &kgo.Record{Topic: "orders", Value: make([]byte, 100), Timestamp: at})
	}
	require.NoError(e.t, e.franz().ProduceSync(e.t.Context(), sent...).FirstErr())
	return sent
}

func TestListOffsetsFindsRecordsByTheirOwnTimestamps(t *testing.T) {
	search := func(from time.Duration) func(*testing.T) {
		return func(t *testing.T) {
			e := start(t)
			for _, compress := range []bool{false, true} { // the second topic must not inherit the searches of the first
				e.createTopic("orders", 1, client.TopicCompress(compress))
				sent, s := e.produceTimes(4000, from), e.socket()
				for seconds := -10; seconds < 5000; seconds += 499 {
					at, want := time.Now().Truncate(time.Minute).Add(from.Truncate(time.Hour)+time.Duration(seconds)*time.Second), noOffset
					if i := slices.IndexFunc(sent, func(r *kgo.Record) bool { return !r.Timestamp.Before(at) }); i >= 0 {
						want = timedOffset{int64(i), sent[i].Timestamp.UnixMilli()}
					}
					got := s.offsetAt(at.UnixMilli())
					require.NoError(t, kerr.ErrorForCode(got.ErrorCode))
					require.Equal(t, want, timedOffset{got.Offset, got.Timestamp}, "after %d s", seconds)
				}
				require.NoError(t, e.native.DeleteTopic(t.Context(), "orders"))
				from += 20 * time.Minute
			}
			e.requireNoMemoryInUse()
		}
	}
	t.Run("copied history", func(t *testing.T) { testenv.Run(t, search(-630*time.Minute)) })
	t.Run("a clock that is ahead", func(t *testing.T) { testenv.Run(t, search(time.Hour)) })
}

func TestListOffsetsContinuesASearchInsteadOfReadingAgain(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.produceTimes(2000, -10*time.Hour)
		s, at := e.socket(), time.Now().Add(-time.Hour).UnixMilli()
		require.EqualValues(t, -1, s.offsetAt(at).Offset)
		first := statOf(t, e.native, "bytes_out")
		e.produceTimes(1, 0)
		require.EqualValues(t, 2000, s.offsetAt(at).Offset)
		require.Less(t, statOf(t, e.native, "bytes_out")-first, first/4)
	})
}

func TestListOffsetsFindsSingleRecordsFromTheFuture(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s := e.socket()
		require.EqualValues(t, -1, s.offsetAt(highest).Offset)
		const apart = maxBlocks * minBlock / 2 // so that blocks are merged
		for _, ahead := range []time.Duration{2 * time.Hour, 4 * time.Hour, 3 * time.Hour} {
			e.produceTimes(1, ahead)
			e.produceTimes(apart-1, -10*time.Hour)
		}
		in := func(d time.Duration) int64 { return s.offsetAt(time.Now().Add(d).UnixMilli()).Offset }
		for range 2 { // the second time from the index
			require.Equal(t, []int64{0, apart, -1, apart}, []int64{in(time.Hour), in(150 * time.Minute), in(5 * time.Hour), s.offsetAt(highest).Offset})
		}
		e.deleteBefore(apart + 1)
		require.Equal(t, []int64{2 * apart, 2 * apart}, []int64{in(time.Hour), s.offsetAt(highest).Offset})
	})
}

func TestTimeIndexStaysSmallAndEven(t *testing.T) {
	const records = 1 << 20
	var x timeIndex
	for i := range int64(records) {
		x.add(timedOffset{i, i})
	}
	require.Len(t, x.blocks, maxBlocks)
	for _, b := range x.blocks {
		require.EqualValues(t, b.to-1, b.highest.millis)
		require.Less(t, int(b.to-b.from), 3*records/maxBlocks)
	}
}

func TestLongSearchFailsRetriablyUntilItIsExact(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t, brokertest.Options{Server: func(o *server.Options) {
			o.Refuse = func(verb string) error {
				if verb == "RECORD_TIMES" {
					time.Sleep(requestTimeout * 2 / 5) // an attempt has time for two pages
				}
				return nil
			}
		}})
		e.createTopic("orders", 1)
		const large = minBlock - 1 // the search takes several requests, also within one block
		for range large {
			e.publish(client.Message{Value: make([]byte, 500_000)})
		}
		e.produceTimes(1, 5*time.Hour)
		e.produceTimes(2000, -10*time.Hour)
		failures := func(millis int64) int {
			for failed := 0; ; failed++ {
				got := e.socket().offsetAt(millis)
				if got.ErrorCode == 0 {
					require.EqualValues(t, large, got.Offset)
					return failed
				}
				require.True(t, kerr.IsRetriable(kerr.ErrorForCode(got.ErrorCode)))
				require.Less(t, failed, 10, "each attempt continues the last")
			}
		}
		require.NotZero(t, failures(time.Now().Add(time.Hour).UnixMilli()))
		require.NotZero(t, failures(time.Now().Add(2*time.Hour).UnixMilli()), "from the index")
		require.Zero(t, failures(highest))
	})
}

func TestSearchByTimeNeedsNoRightToRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := startGuarded(t, false)
		e.createTopic("history", 1)
		e.allow("history", protocol.RightWrite, protocol.RightDescribe)
		c, old := e.franz(withSCRAM("ann", annsPassword)), time.Now().Add(-time.Hour)
		var records []*kgo.Record
		for i := range time.Duration(kafkawire.MaxRecordTimes + 2) {
			records = append(records, &kgo.Record{Topic: "history", Timestamp: old.Add(i * time.Millisecond)})
		}
		require.NoError(t, c.ProduceSync(t.Context(), records...).FirstErr())
		found, err := kadm.NewClient(c).ListOffsetsAfterMilli(t.Context(), old.UnixMilli()+kafkawire.MaxRecordTimes, "history")
		require.NoError(t, err)
		require.EqualValues(t, kafkawire.MaxRecordTimes, found["history"][0].Offset, "the first of the second page")
		found, err = kadm.NewClient(c).ListMaxTimestampOffsets(t.Context(), "history")
		require.NoError(t, err)
		require.EqualValues(t, kafkawire.MaxRecordTimes+1, found["history"][0].Offset)
	})
}

func TestPageOfTimesIsBoundedAndOmitsDeletedRecords(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		for range 12 {
			e.publish(client.Message{Value: make([]byte, 1_000_000)})
		}
		e.deleteBefore(1)
		var page kafkawire.RecordTimesPage
		require.NoError(t, raw.Of(e.native).Ask(t.Context(), protocol.OpRecordTimes, "orders", &kafkawire.RecordTimesRequest{To: 12}, &page))
		require.Equal(t, []uint64{1, 10}, []uint64{page.Items[0].Offset, page.Next})
		require.ErrorIs(t, raw.Of(e.native).Ask(t.Context(), protocol.OpRecordTimes, "orders", &kafkawire.RecordTimesRequest{From: 12, To: 13}, &page), protocol.OffsetOutOfRange)
	})
}
