package kafka

import (
	"bytes"
	"context"
	"encoding/binary"
	"hash/crc32"
	"io"
	"log/slog"
	"reflect"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/millrace-mq/millrace/broker/metrics"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/memnet"
)

// framed returns a request with any body. Its header is that of a flexible version.
func framed(key kmsg.Key, version int16, body ...[]byte) []byte {
	b := kbin.AppendInt16(kbin.AppendInt16(make([]byte, 4), key.Int16()), version)
	b = append(append(b, 0, 0, 0, 1, 0, 0, 0), slices.Concat(body...)...)
	binary.BigEndian.PutUint32(b, uint32(len(b)-4))
	return b
}

func withSize(request []byte, size uint32) []byte {
	binary.BigEndian.PutUint32(request, size)
	return request
}

func (e *env) limitMemory(bytes int64) {
	e.gateways[0].config.Memory = bytes
	e.gateways[0].restart()
}

func (e *env) usedMemory() int {
	synctest.Wait()
	used, _ := e.gateways[0].memory.state()
	return used
}

func TestLimitsRefuseFalseSizesAndCounts(t *testing.T) {
	count := func(n uint32) []byte { return kbin.AppendUvarint(nil, n+1) }
	produce := []byte{0, 0, 1, 0, 0, 0, 0} // up to the topics
	for name, request := range map[string][]byte{
		"a negative size":         withSize(framed(kmsg.Metadata, 9), 1<<31),
		"no header":               withSize(framed(kmsg.Metadata, 9), 4),
		"a large request":         withSize(framed(kmsg.Metadata, 9), maxRequest+1),
		"a large Produce":         withSize(framed(kmsg.Produce, 9), maxProduce+1),
		"an unknown API":          withSize(framed(-1, 0), maxRequest),
		"an unknown version":      withSize(framed(kmsg.Fetch, 99), maxRequest),
		"a count beyond the end":  framed(kmsg.Metadata, 9, count(1<<30)),
		"tags beyond the end":     framed(kmsg.Metadata, 9, count(0), []byte{0, 0, 0}, count(1<<31)),
		"a name that is too long": framed(kmsg.Metadata, 9, count(1), count(1<<15), make([]byte, 1<<15+5)),
		"many topics":             framed(kmsg.Metadata, 9, count(maxItems+1), bytes.Repeat([]byte{1, 0}, maxItems+1), make([]byte, 4)),
		"many topics in Produce":  framed(kmsg.Produce, 9, produce, count(4<<20), make([]byte, 12<<20+1)),
		"many Produce partitions": framed(kmsg.Produce, 9, produce, count(1), count(0), count(2<<20), make([]byte, 12<<20+2)),
		"many tags in Produce":    framed(kmsg.Produce, 9, produce, count(0), count(6<<20-1), make([]byte, 12<<20)),
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				e := start(t)
				other, s := e.socket(), e.socket()
				other.ask(&kmsg.MetadataRequest{})
				var before, after runtime.MemStats
				runtime.ReadMemStats(&before)
				_, err := s.Write(request)
				require.NoError(t, err)
				require.True(t, s.closed())
				runtime.ReadMemStats(&after)
				require.Less(t, after.TotalAlloc-before.TotalAlloc, uint64(32<<20))
				require.Zero(t, e.usedMemory())
				other.ask(&kmsg.MetadataRequest{})
			})
		})
	}
}

func TestLimitsCountAProduceRequestAsKmsgDecodesIt(t *testing.T) {
	for version := range int16(10) {
		q := &kmsg.ProduceRequest{Version: version, TransactionID: new("t"), Topics: []kmsg.ProduceRequestTopic{
			{Topic: "a", Partitions: []kmsg.ProduceRequestTopicPartition{{Records: []byte("records")}, {}}}, {Topic: "b"}}}
		q.Topics[0].UnknownTags.Set(7, []byte("tag"))
		want := 4
		if q.IsFlexible() {
			want += tagItems
		}
		items, err := countProduce(q, q.AppendTo(nil))
		require.NoError(t, err)
		require.Equal(t, want, items, "version %d", version)
	}
}

func TestLimitsAnswerARepeatedGroupOnce(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		q := &kmsg.OffsetFetchRequest{Version: 8, Groups: slices.Repeat([]kmsg.OffsetFetchRequestGroup{{Group: "g"}}, 100)}
		require.Len(t, start(t).socket().ask(q).(*kmsg.OffsetFetchResponse).Groups, 1)
	})
}

// Guarantee: this limit holds, and does not block the work that frees it.
func TestLimitsTakeMemoryBackFromSlowSenders(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		e.limitMemory(3 << 20)
		stall := func(sent int) *socket {
			s := e.socket()
			_, err := s.Write(withSize(framed(kmsg.Produce, 9, make([]byte, sent)), maxProduce))
			require.NoError(t, err)
			return s
		}
		announced := stall(0)
		require.Zero(t, e.usedMemory(), "a size alone takes nothing from the budget")
		holders := []*socket{stall(300 << 10), stall(300 << 10)}
		require.Greater(t, e.usedMemory(), 3<<20)
		testenv.Sleep(2 * contendedTimeout)
		require.False(t, holders[0].closed(), "nobody waits")

		began := time.Now()
		e.socket().ask(&kmsg.MetadataRequest{})
		require.Equal(t, began, time.Now(), "a small request waited")
		c := e.franz(kgo.ProducerBatchCompression(kgo.NoCompression()))
		require.NoError(t, c.ProduceSync(t.Context(), &kgo.Record{Topic: "orders", Value: make([]byte, 900<<10)}).FirstErr())
		require.True(t, holders[0].closed() || holders[1].closed())
		require.False(t, announced.closed())

		testenv.Sleep(2 * transferTimeout)
		require.True(t, announced.closed() && holders[0].closed() && holders[1].closed())
		require.Zero(t, e.usedMemory())
	})
}

func TestLimitsServeRequestsThatTogetherExceedTheBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const limit, clients = 1 << 20, 12
		e := start(t)
		e.limitMemory(limit)
		g, peaks := e.gateways[0], make(chan int, clients)
		g.apis[kmsg.Produce.Int16()] = serve(9, 9, func(c *conn, ctx context.Context, _ *kmsg.ProduceRequest, _ *kmsg.ProduceResponse) error {
			_, err := c.request.borrow(ctx, 1<<20)
			time.Sleep(100 * time.Millisecond) // virtual; testenv.Sleep allows only one caller at a time
			used, _ := g.memory.state()
			peaks <- used
			return err
		})
		q := &kmsg.ProduceRequest{Version: 9, Acks: 1, Topics: []kmsg.ProduceRequestTopic{{Partitions: []kmsg.ProduceRequestTopicPartition{{Records: make([]byte, 900<<10)}}}}}
		var all []*socket
		for range clients {
			s := e.socket()
			all = append(all, s)
			go func() { _, _ = s.Write(encodeRequest(q, 1)) }() // receive fails if this does
		}
		for _, s := range all {
			s.receive(q)
			require.LessOrEqual(t, <-peaks, limit+2<<20+allowance, "the budget and one request")
		}
		require.Zero(t, e.usedMemory())
	})
}

func TestLimitsCloseIdleConnectionsAndThoseThatDoNotRead(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		deaf := e.socket()
		require.NoError(t, deaf.Conn.(*memnet.Conn).SetReadBuffer(1))
		deaf.send(&kmsg.DescribeConfigsRequest{Resources: make([]kmsg.DescribeConfigsRequestResource, 1000)})
		require.Positive(t, e.usedMemory())
		idle := e.socket()
		testenv.Sleep(2 * transferTimeout)
		require.Zero(t, e.usedMemory())
		require.False(t, idle.closed(), "a client may connect long before its first request")
		testenv.Sleep(idleTimeout)
		require.True(t, idle.closed())
	})
}

func TestMetricsCountRequestsAndErrors(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		s := e.socket()
		s.ask(&kmsg.DeleteTopicsRequest{TopicNames: []string{"a", "b"}})
		s.send(&kmsg.CreateACLsRequest{})
		testenv.Sleep(lingerTime)
		var text bytes.Buffer
		out := metrics.NewWriter(&text, nil)
		e.gateways[0].WriteMetrics(out)
		_, err := out.Close()
		require.NoError(t, err)
		for _, line := range []string{`requests_total{api="DeleteTopics"} 1`, `errors_total{api="DeleteTopics",error="UNKNOWN_TOPIC_OR_PARTITION"} 2`, "connections_failed_total 1"} {
			require.Contains(t, text.String(), "millrace_gateway_kafka_"+line+"\n")
		}
	})
}

// FuzzRequests sends any bytes to a gateway with a broker behind it. The gateway must survive, end the connection,
// return all memory and serve the next client. The seeds are every API in its first and last version.
func FuzzRequests(f *testing.F) {
	for _, a := range apis() {
		for _, version := range []int16{a.min, a.max} {
			q := kmsg.RequestForKey(a.key)
			fill(reflect.ValueOf(q).Elem())
			q.SetVersion(version)
			f.Add(encodeRequest(q, 1))
		}
	}
	f.Add(append(encodeRequest(&kmsg.SASLHandshakeRequest{Version: 1, Mechanism: plain}, 1), encodeRequest(&kmsg.SASLAuthenticateRequest{SASLAuthBytes: []byte("\x00a\x00b")}, 2)...))
	f.Fuzz(func(t *testing.T, input []byte) {
		testenv.Run(t, func(t *testing.T) {
			e := start(t)
			e.gateways[0].log = slog.New(slog.DiscardHandler)
			e.createTopic("orders", 2)
			s := e.socket()
			go func() {
				_, _ = s.Write(input) // the gateway may close first
				_ = s.Conn.(*memnet.Conn).CloseWrite()
			}()
			require.NoError(t, s.SetReadDeadline(time.Now().Add(24*time.Hour)))
			_, err := io.Copy(io.Discard, s)
			require.NoError(t, err)
			require.NoError(t, s.Close())
			require.Zero(t, e.usedMemory())
			e.socket().ask(&kmsg.MetadataRequest{})
		})
	})
}

// fill gives every list of a request one element, every string the name of the topic, and the records a valid batch.
func fill(v reflect.Value) {
	switch v.Kind() {
	case reflect.Struct:
		for _, field := range v.Fields() {
			if field.CanSet() {
				fill(field)
			}
		}
		if p, ok := v.Addr().Interface().(*kmsg.ProduceRequestTopicPartition); ok {
			record := kmsg.Record{Length: 7, Value: []byte("v")}
			batch := kmsg.RecordBatch{Length: 57, Magic: 2, ProducerID: -1, NumRecords: 1, Records: record.AppendTo(nil)}
			batch.CRC = int32(crc32.Checksum(batch.AppendTo(nil)[checkedAt:], castagnoli))
			p.Records = batch.AppendTo(nil)
		}
	case reflect.Slice:
		v.Set(reflect.MakeSlice(v.Type(), 1, 1))
		fill(v.Index(0))
	case reflect.String:
		v.SetString("orders")
	case reflect.Int16, reflect.Int32:
		v.SetInt(1)
	}
}

// heapInUse returns the bytes that are reachable once the gateway is idle.
func heapInUse() int {
	synctest.Wait()
	runtime.GC()
	runtime.GC() // the second empties the pools
	var stats runtime.MemStats
	runtime.ReadMemStats(&stats)
	return int(stats.HeapAlloc)
}

func TestLimitsDoNotRepeatALongNameForEachPartition(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		s, q := start(t).socket(), batchWith("a").request(100)
		q.Topics[0].Topic = strings.Repeat("_", 30<<10)
		s.send(q)
		require.Less(t, len(s.frame()), 200<<10)
	})
}

func TestLimitsKeepNothingOfRefusedFetchesAndLittleOfAJoin(t *testing.T) {
	const requests = 30
	join := func(meta kmsg.ConsumerMemberMetadata) kmsg.Request {
		q := joinRequest("billing", nil)
		q.Version, q.SessionTimeoutMillis, q.Protocols[0].Metadata = 7, 60_000, meta.AppendTo(nil)
		return q
	}
	claimed := kmsg.ConsumerMemberMetadataOwnedPartition{Topic: "orders"}
	for i := range int32(20_000) {
		claimed.Partitions = append(claimed.Partitions, i)
	}
	for name, q := range map[string]kmsg.Request{
		"long topic names":   fetchFrom(0),
		"claimed partitions": join(kmsg.ConsumerMemberMetadata{Version: 1, Topics: []string{"orders"}, OwnedPartitions: []kmsg.ConsumerMemberMetadataOwnedPartition{claimed}}),
		"repeated topics":    join(kmsg.ConsumerMemberMetadata{Topics: slices.Repeat([]string{"a"}, 40_000)}),
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				s := start(t).socket()
				s.ask(&kmsg.MetadataRequest{})
				before := heapInUse()
				for i := range requests {
					switch q := q.(type) {
					case *kmsg.FetchRequest:
						q.Topics = slices.Repeat(q.Topics[:1], 20)
						for j := range q.Topics {
							q.Topics[j].Topic = strings.Repeat("a", 30<<10+20*i+j)
						}
					case *kmsg.JoinGroupRequest:
						q.MemberID = memberID(i + 1).String()
					}
					s.ask(q)
				}
				require.Less(t, heapInUse()-before, requests*200<<10)
			})
		})
	}
}

func TestLimitsKeepNothingOfAnAnsweredRequest(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const size = 17 << 20 // too large for a pooled buffer
		e := start(t)
		s, q := e.socket(), batchWith().request()
		s.ask(q)
		before := heapInUse()
		q.Topics[0].Partitions[0].Records = make([]byte, size)
		s.ask(q)
		q.Topics = nil
		require.Less(t, heapInUse()-before, size/2)
	})
}

func TestLimitsDoNotBlameAClientWhoseRequestWaitsToBeDecoded(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		e := start(t)
		e.createTopic("orders", 1)
		s, memory := e.socket(), &e.gateways[0].memory
		request := encodeRequest(batchWith(string(make([]byte, 2*allowance))).request(), 1)
		_, err := s.Write(request[:len(request)-1])
		require.NoError(t, err)
		synctest.Wait()
		require.NoError(t, memory.take(t.Context(), new(exchange), DefaultMemory))
		_, err = s.Write(request[len(request)-1:])
		require.NoError(t, err)
		testenv.Sleep(2 * contendedTimeout)
		memory.add(-DefaultMemory)
		requireStoredAt(t, 0, s.produced())
	})
}

func TestLimitsDecodeALargeRequestOnlyOnceItsExpansionIsReserved(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const topics = 2 * smallRequest
		body := (&kmsg.MetadataRequest{Topics: make([]kmsg.MetadataRequestTopic, topics)}).AppendTo(nil)
		s, q := start(t).gateways[0].Server, new(kmsg.MetadataRequest)
		x := &exchange{conn: &conn{server: s, closing: t.Context()}, q: q}
		s.memory.add(DefaultMemory + 1)

		decoded := make(chan error, 1)
		go func() { decoded <- x.decode(body) }()
		synctest.Wait()
		require.Zero(t, len(q.Topics), "the budget is full")

		s.memory.add(-DefaultMemory - 1)
		require.NoError(t, <-decoded)
		require.Equal(t, topics, len(q.Topics))
		require.Equal(t, topics*itemSize, x.charged, "only the items stay reserved")
		x.release()
	})
}
