package server_test

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"maps"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/brokertest"
	"github.com/millrace-mq/millrace/broker/server"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
	"github.com/millrace-mq/millrace/test/testenv/system"
)

// answered reads what the broker says until it hangs up or says nothing more, and returns the
// codes of its refusals.
func (p *peer) answered() (codes []protocol.Code, hungUp bool) {
	p.t.Helper()
	for {
		f, err := p.r.Next()
		if err != nil {
			return codes, true
		}
		h := protocol.HeaderOf(f)
		switch h.Magic() {
		case protocol.MagicResponse:
			if h.Opcode() == protocol.OpStats && h.Status() == protocol.OK {
				return codes, false
			}
			codes = append(codes, h.Status())
		case protocol.MagicAck:
			codes = append(codes, h.AckStatus())
		case protocol.MagicGoAway:
			codes = append(codes, h.GoAwayStatus())
		case protocol.MagicPong, protocol.MagicPing:
		default:
			require.Failf(p.t, "unexpected frame", "%v", h.Magic())
		}
	}
}

// header is a frame header with fields that need not make sense.
func header(magic byte, key, payload, count uint32) []byte {
	var h protocol.Header
	h[0] = magic
	h.SetSizes(key, payload)
	h.SetRecordCount(count)
	return h[:]
}

// attack is bytes and what they must be answered with; 0 = the connection survives without a
// refusal.
type attack = struct {
	bytes []byte
	code  protocol.Code
}

func hostile(handle uint32) map[string]attack {
	type c = attack
	m := map[string]c{
		"DATA outside of a run":    {batch("v"), protocol.BadFrame},
		"RESPONSE from a client":   {header(0x21, 0, 0, 0), protocol.BadFrame},
		"ACK from a client":        {header(0x41, 0, 0, 0), protocol.BadFrame},
		"DELIVER from a client":    {header(0x51, 0, 0, 0), protocol.BadFrame},
		"GOAWAY from a client":     {header(0x71, 0, 0, 0), protocol.BadFrame},
		"magic 0":                  {header(0x00, 0, 0, 0), protocol.Unsupported},
		"version 2 of REQUEST":     {header(0x12, 0, 0, 0), protocol.Unsupported},
		"unknown class B":          {header(0xB1, 100, 200, 7), 0},
		"PEER":                     {append(header(0xA1, 0, 3, 7), 1, 2, 3), 0},
		"PRODUCE with a key":       {append(header(0x31, 1, 0, 70), make([]byte, 71)...), protocol.BadFrame},
		"second HELLO":             {request(protocol.OpHello, 0, 0, 1, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1}), protocol.BadRequest},
		"unknown opcode":           {request(0x7777, 0, 0, 1, 0, "", nil), protocol.Unsupported},
		"opcode of later":          {request(protocol.OpVerify, 0, 0, 1, 0, "t", nil), protocol.Unsupported},
		"OPEN without arguments":   {request(protocol.OpOpen, 0, 0, 1, 0, "t", nil), protocol.BadRequest},
		"OPEN with too much":       {request(protocol.OpOpen, 0, 0, 1, 0, "t", encoded(make([]byte, 6))), protocol.BadRequest},
		"settings of 4 G items":    {request(protocol.OpTopicCreate, 0, 0, 1, 0, "x", encoded{0xFF, 0xFF, 0xFF, 0xFF}), protocol.BadRequest},
		"setting out of range":     {request(protocol.OpTopicCreate, 0, 0, 1, 0, "x", &protocol.TopicSettings{{ID: protocol.SettingPartitions, Value: 1 << 40}}), protocol.BadRequest},
		"setting twice":            {request(protocol.OpTopicCreate, 0, 0, 1, 0, "x", &protocol.TopicSettings{floor(1), floor(1)}), protocol.BadRequest},
		"unknown setting":          {request(protocol.OpTopicCreate, 0, 0, 1, 0, "x", &protocol.TopicSettings{{ID: 999, Value: 1}}), protocol.BadRequest},
		"SUBSCRIBE without OPEN":   {request(protocol.OpSubscribe, 0, 0, 1, 55, "", &protocol.Subscribe{}), protocol.UnknownHandle},
		"SUBSCRIBE beyond the end": {request(protocol.OpSubscribe, 0, 0, 1, handle, "", &protocol.Subscribe{From: protocol.At(1 << 63)}), protocol.OffsetOutOfRange},
		"SUBSCRIBE of no kind":     {request(protocol.OpSubscribe, 0, 0, 1, handle, "", &protocol.Subscribe{From: protocol.Position{Kind: 200}}), protocol.BadRequest},
		"SUBSCRIBE with flags":     {request(protocol.OpSubscribe, 0, 0, 1, handle, "", &protocol.Subscribe{Flags: 0x8000}), protocol.Unsupported},
		"CLOSE of no handle":       {request(protocol.OpClose, 0, 0, 1, 55, "", nil), protocol.UnknownHandle},
		"CREDIT for nothing":       {header(0x61, 0, 0, 1000), 0},
		"CREDIT with flags":        {func() []byte { h := header(0x61, 0, 0, 1); h[8] = 1; return h }(), protocol.Unsupported},
		"PONG unasked":             {header(0x91, 0, 0, 0), 0},
		"UNSUBSCRIBE short":        {request(protocol.OpUnsubscribe, 0, 0, 1, 0, "", encoded{1}), protocol.BadRequest},
		"OFFSETS of nothing":       {request(protocol.OpOffsets, 0, 0, 1, 0, "t", &protocol.Offsets{}), protocol.BadRequest},
	}
	maps.Copy(m, hostileQueues(handle))
	for _, n := range []uint32{protocol.MaxControlFrame - protocol.HeaderSize + 1, 1 << 31, 1<<32 - 1} {
		m[fmt.Sprintf("REQUEST of %d bytes", n)] = c{header(0x11, 0, n, 0), protocol.TooLarge}
		m[fmt.Sprintf("REQUEST with a key of %d bytes", n)] = c{header(0x11, n, 0, 0), protocol.TooLarge}
		m[fmt.Sprintf("PING of %d bytes", n)] = c{header(0x81, n, n, 0), protocol.TooLarge}
	}
	for _, n := range []uint32{0, 1, protocol.MinFrame - 1} {
		b := append(header(0x31, 0, 0, n), make([]byte, n)...)
		binary.BigEndian.PutUint32(b[5:], handle)
		m[fmt.Sprintf("run of %d bytes", n)] = c{b, protocol.BadFrame}
	}
	for _, n := range []uint32{0, 1, 1 << 16, 1 << 31, 1<<32 - 1} {
		f := batch("v")
		binary.BigEndian.PutUint32(f[21:], n)
		code := protocol.BadFrame
		if n >= 1<<31 {
			code = protocol.TooLarge
		}
		m[fmt.Sprintf("frame with payload of %d bytes", n)] = c{run(protocol.LevelTopic, handle, 0, f), code}
	}
	return m
}

// hostileQueues are those for queues, schedules and traces.
func hostileQueues(handle uint32) map[string]attack {
	ask := func(op protocol.Opcode, key string, m message) []byte { return request(op, 0, 0, 1, handle, key, m) }
	spec := func(f func(*protocol.SubscriptionSpec)) *protocol.SubscriptionSpec {
		s := &protocol.SubscriptionSpec{Name: "q"}
		f(s)
		return s
	}
	subscribe := func(f func(*protocol.QueueSubscribe)) []byte {
		m := &protocol.QueueSubscribe{Subscription: 1, Consumer: 1, Spec: protocol.SubscriptionSpec{Name: "q"}}
		f(m)
		return ask(protocol.OpQueueSubscribe, "", m)
	}
	m := map[string]attack{
		"QUEUE_SUBSCRIBE without OPEN":    {request(protocol.OpQueueSubscribe, 0, 0, 1, 55, "", &protocol.QueueSubscribe{Consumer: 1, Spec: *spec(func(*protocol.SubscriptionSpec) {})}), protocol.UnknownHandle},
		"QUEUE_SUBSCRIBE as nobody":       {subscribe(func(m *protocol.QueueSubscribe) { m.Consumer = 0 }), protocol.BadRequest},
		"QUEUE_SUBSCRIBE with flags":      {subscribe(func(m *protocol.QueueSubscribe) { m.Flags = 1 << 15 }), protocol.Unsupported},
		"QUEUE_SUBSCRIBE of a long name":  {subscribe(func(m *protocol.QueueSubscribe) { m.Holder = strings.Repeat("h", 201) }), protocol.TooLarge},
		"QUEUE_SUBSCRIBE without a queue": {subscribe(func(m *protocol.QueueSubscribe) { m.Spec.Name = "" }), protocol.BadName},
		"QUEUE_SUBSCRIBE beyond the end":  {subscribe(func(m *protocol.QueueSubscribe) { m.Spec.From = protocol.At(1 << 60) }), protocol.OffsetOutOfRange},
		"SETTLE of no subscription":       {ask(protocol.OpSettle, "", &protocol.Settle{Subscription: 77, Items: []protocol.SettleItem{{}}}), protocol.UnknownSubscription},
		"SETTLE of 4 G items":             {ask(protocol.OpSettle, "", encoded{0, 0, 0, 1, 0xFF, 0xFF, 0xFF, 0xFF}), protocol.BadRequest},
		"SETTLE with flags":               {request(protocol.OpSettle, 4, 0, 1, 0, "", &protocol.Settle{}), protocol.Unsupported},
		"SETTLE of 3 bytes":               {ask(protocol.OpSettle, "", encoded{1, 2, 3}), protocol.BadRequest},
		"PEEK of no topic":                {ask(protocol.OpPeek, "none", &protocol.Peek{Name: "q"}), protocol.UnknownTopic},
		"PEEK of no partition":            {ask(protocol.OpPeek, "t", &protocol.Peek{Partition: 1 << 31, Name: "q"}), protocol.UnknownPartition},
		"PEEK of no queue":                {ask(protocol.OpPeek, "t", &protocol.Peek{Name: "q"}), protocol.UnknownSubscription},
		"subscription of no kind":         {ask(protocol.OpSubscriptionCreate, "t", spec(func(s *protocol.SubscriptionSpec) { s.Kind = 9 })), protocol.BadRequest},
		"subscription of a bad name":      {ask(protocol.OpSubscriptionCreate, "t", spec(func(s *protocol.SubscriptionSpec) { s.Name = "a\x00b" })), protocol.BadName},
		"subscription with no such pause": {ask(protocol.OpSubscriptionCreate, "t", spec(func(s *protocol.SubscriptionSpec) { s.Settings = protocol.SubscriptionSettings{{ID: 3, Value: 1}} })), protocol.BadRequest},
		"dead letters in a path":          {ask(protocol.OpSubscriptionCreate, "t", spec(func(s *protocol.SubscriptionSpec) { s.DeadLetter = "../x" })), protocol.BadName},
		"removal of nothing":              {ask(protocol.OpSubscriptionDelete, "t", &protocol.SubscriptionName{Name: "q"}), protocol.UnknownSubscription},
		"list of no topic":                {ask(protocol.OpSubscriptionList, "none", &protocol.SubscriptionList{}), protocol.UnknownTopic},
		"show of nothing":                 {ask(protocol.OpSubscriptionShow, "t", &protocol.SubscriptionName{Name: "q"}), protocol.UnknownSubscription},
		"cancel without a ticket":         {ask(protocol.OpScheduleCancel, "t", &protocol.ScheduleTicket{}), protocol.BadRequest},
		"cancel with a time":              {ask(protocol.OpScheduleCancel, "t", &protocol.ScheduleTicket{Index: 1, Due: 5}), protocol.BadRequest},
		"move to no time":                 {ask(protocol.OpScheduleMove, "t", &protocol.ScheduleTicket{Index: 1}), protocol.BadRequest},
		"move behind the end of time":     {ask(protocol.OpScheduleMove, "t", &protocol.ScheduleTicket{Index: 1, Due: 1 << 63}), protocol.BadRequest},
		"fire of no partition":            {ask(protocol.OpScheduleFireNow, "t", &protocol.ScheduleTicket{Partition: 7, Index: 1}), protocol.UnknownPartition},
		"schedule with flags":             {ask(protocol.OpScheduleList, "t", &protocol.ScheduleList{Flags: 8}), protocol.Unsupported},
		"trace of no kind":                {ask(protocol.OpTrace, "t", &protocol.Trace{Kind: 9}), protocol.BadRequest},
		"trace by a long name":            {ask(protocol.OpTrace, "t", &protocol.Trace{Kind: protocol.TraceHeader, Name: strings.Repeat("n", 300)}), protocol.TooLarge},
	}
	for _, row := range protocol.Opcodes {
		if row.Opcode >= protocol.OpQueueSubscribe && row.Opcode <= protocol.OpTrace && row.Since != 0 {
			m[row.Name+" cut short"] = attack{ask(row.Opcode, "t", encoded{0, 0}), protocol.BadRequest}
		}
	}
	// Its only argument is a name, and two zero bytes are a complete, empty name.
	m["CRON_DELETE cut short"] = attack{ask(protocol.OpCronDelete, "t", encoded{0, 9}), protocol.BadRequest}
	return m
}

type encoded []byte

func (r encoded) AppendTo(b []byte) []byte { return append(b, r...) }

// Guarantee: malformed input is refused, and does not harm the broker.
func TestBadInputIsAnsweredOrDisconnected(t *testing.T) {
	const handle = 1
	for name, c := range hostile(handle) {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				other := connect(t, b)
				require.EqualValues(t, handle, other.open("t", 0).Handle)
				p := connect(t, b)
				p.open("t", 0)
				p.write(c.bytes)
				rest := int(protocol.HeaderOf(append(c.bytes, make([]byte, 64)...)).FrameSize()) - len(c.bytes)
				if c.code == 0 && rest > 0 {
					p.write(make([]byte, rest))
				}
				p.write(request(protocol.OpStats, 0, 0, 2, 0, "", nil))
				codes, hungUp := p.answered()
				if c.code == 0 {
					require.Empty(t, codes)
					require.False(t, hungUp)
				} else {
					require.NotEmpty(t, codes)
					require.Equal(t, c.code.Name(), codes[0].Name())
				}
				require.Zero(t, other.publish(handle, protocol.LevelTopic, "v"), "nothing was appended, and other clients are served")
				require.Len(t, b.Broker.Topics(), 1)
			})
		})
	}
}

// Guarantee: a batch is stored whole or not at all.
func TestBadInputPartialFramesAppendNothing(t *testing.T) {
	onEachNetwork(t, func(t *testing.T) {
		b := startBroker(t)
		first := connect(t, b)
		o := first.open("t", 0)
		whole := run(protocol.LevelTopic, 1, 0, batch("a", "b"), batch("c"))
		for n := range whole {
			p := connect(t, b)
			p.open("t", 0)
			p.write(whole[:n])
			require.NoError(t, p.nc.Close())
		}
		requireSettled(t, func() bool { return stat(b, "connections") == 1 })
		require.Zero(t, first.publish(o.Handle, protocol.LevelTopic, "v"))
		requireSettled(t, func() bool { return stat(b, "bytes_buffered") == 0 })
	})
}

func TestFramingAcceptsOneByteAtATime(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := dial(t, b.Addr())
		hello := protocol.Hello{MinVersion: 1, MaxVersion: 9}
		var all []byte
		all = append(all, request(protocol.OpHello, 0, 0, 1, 0, "", &hello)...)
		all = append(all, request(protocol.OpOpen, 0, 0, 2, 0, "t", &protocol.Open{})...)
		all = append(all, run(protocol.LevelTopic, 1, 0, batch("a"))...)
		for i := range all {
			p.write(all[i : i+1])
			synctest.Wait() // the broker reads each byte alone
		}
		p.must(p.response(protocol.OpHello, 1))
		p.must(p.response(protocol.OpOpen, 2))
		_, refused := p.ack(1)
		require.Nil(t, refused)
	})
}

func TestHandshakeRefusesEarlyOrInvalidFrames(t *testing.T) {
	for name, c := range map[string]struct {
		bytes []byte
		code  protocol.Code
	}{
		"OPEN before HELLO":         {request(protocol.OpOpen, 0, 0, 1, 0, "t", &protocol.Open{}), protocol.Unauthenticated},
		"STATS before HELLO":        {request(protocol.OpStats, 0, 0, 1, 0, "", nil), protocol.Unauthenticated},
		"AUTH":                      {request(protocol.OpAuth, 0, 0, 1, 0, "", nil), protocol.Unsupported},
		"HELLO of version 2":        {request(protocol.OpHello, 0, 0, 1, 0, "", &protocol.Hello{MinVersion: 2, MaxVersion: 3}), protocol.Unsupported},
		"HELLO cut short":           {request(protocol.OpHello, 0, 0, 1, 0, "", encoded{1}), protocol.BadRequest},
		"frame of 4 KiB + 1":        {header(0x11, 0, 4097-protocol.HeaderSize, 0), protocol.TooLarge},
		"frame of 4 GiB":            {header(0x11, 0, 1<<32-1, 0), protocol.TooLarge},
		"neither protocol":          {[]byte("GET / HTTP/1.1\r\n\r\n"), protocol.BadFrame},
		"zeros":                     {make([]byte, 100), protocol.BadFrame},
		"PRODUCE after a bad HELLO": {append(request(protocol.OpStats, 0, 0, 1, 0, "", nil), run(1, 1, 0, batch("v"))...), protocol.Unauthenticated},
		"CREDIT after no HELLO":     {append(request(protocol.OpStats, 0, 0, 1, 0, "", nil), header(0x61, 0, 0, 1)...), protocol.Unauthenticated},
	} {
		t.Run(name, func(t *testing.T) {
			testenv.Run(t, func(t *testing.T) {
				b := testenv.Start(t)
				p := dial(t, b.Addr())
				p.write(c.bytes)
				codes, hungUp := p.answered()
				require.True(t, hungUp, "no HELLO within the time given")
				require.NotEmpty(t, codes)
				for _, code := range codes {
					require.Equal(t, c.code.Name(), code.Name())
				}
				require.Empty(t, b.Broker.Topics())
			})
		})
	}
}

func TestHandshakePingBeforeHelloEndsTheConnection(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := dial(t, b.Addr())
		var h protocol.Header
		h.PutPing(protocol.MagicPing, 5, 6)
		p.write(append(h[:], request(protocol.OpHello, 0, 0, 1, 0, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1})...))
		codes, hungUp := p.answered()
		require.True(t, hungUp)
		require.Equal(t, []protocol.Code{protocol.BadFrame}, codes, "the first byte must be that of a REQUEST")
		require.Empty(t, b.Broker.Topics())
	})
}

func TestHandshakeSilentPeersTimeOutAndHoldLittleMemory(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		var list []*peer
		for range 300 {
			p := dial(t, b.Addr())
			p.write(header(0x11, 0, 4000, 0)[:10])
			list = append(list, p)
		}
		connect(t, b).open("t", 0)
		testenv.Sleep(handshakeTimeout)
		require.EqualValues(t, 301, stat(b, "connections"))
		require.LessOrEqual(t, stat(b, "bytes_buffered"), uint64(301*4<<10+64<<10))
		testenv.Sleep(watchInterval)
		require.EqualValues(t, 1, stat(b, "connections"))
		require.Zero(t, stat(b, "bytes_buffered"))
		for _, p := range list {
			p.eof()
		}
	})
}

// TestLimitsIncompleteFramesStayWithinTheBudget: connections that begin large runs and never finish
// them hold about what they sent, and when the budget is gone they are told, not served more.
func TestLimitsIncompleteFramesStayWithinTheBudget(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		const budget = 4 << 20
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.InflightBytes = budget }})
		first := connect(t, b)
		o := first.open("t", 0)
		whole := run(protocol.LevelTopic, 1, 0, sized(1000, 1000))
		for range 20 {
			p := connect(t, b)
			p.open("t", 0)
			go p.nc.Write(whole[:len(whole)-1]) // ends when the broker or the test hangs up
		}
		synctest.Wait()
		require.LessOrEqual(t, stat(b, "bytes_buffered"), uint64(budget+1<<20))
		testenv.Sleep(memoryTimeout + watchInterval)
		require.Positive(t, stat(b, "connections_refused"))
		require.LessOrEqual(t, stat(b, "bytes_buffered"), uint64(budget+1<<20))
		require.Zero(t, first.publish(o.Handle, protocol.LevelTopic, "v"), "a small client is still served")
	})
}

// Guarantee: malformed input is refused, and does not harm the broker.
func TestBadInputRandomBytesNeverStopTheBroker(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		rng := rand.New(rand.NewPCG(1, 2))
		valid := append(request(protocol.OpOpen, 0, 0, 1, 0, "r", &protocol.Open{}), run(protocol.LevelTopic, 1, 0, batch("a", "b"))...)
		for range 300 {
			p := connect(t, b)
			bad := append([]byte(nil), valid...)
			for range 1 + rng.IntN(8) {
				bad[rng.IntN(len(bad))] = byte(rng.Uint32())
			}
			p.write(bad[:rng.IntN(len(bad)+1)])
			require.NoError(t, p.nc.Close())
		}
		p := connect(t, b)
		o := p.open("t", 0)
		require.Zero(t, p.publish(o.Handle, protocol.LevelTopic, "v"))
		synctest.Wait()
		require.EqualValues(t, 1, stat(b, "connections"))
		require.LessOrEqual(t, stat(b, "bytes_buffered"), uint64(64<<10))
	})
}

// TestLimitsSmallRequestsForLargeResponsesStayBounded: 29 bytes ask for 50 KiB, many thousand times,
// and nobody reads.
func TestLimitsSmallRequestsForLargeResponsesStayBounded(t *testing.T) {
	system.Isolated(t, func(t *testing.T) {
		testenv.Run(t, func(t *testing.T) {
			b := testenv.Start(t)
			p := connect(t, b)
			p.create("wide", protocol.Setting{ID: protocol.SettingPartitions, Value: 500}, floor(protocol.LevelWritten))
			require.Len(t, p.info("wide").Partitions, 500)
			var before, after runtime.MemStats
			runtime.ReadMemStats(&before)
			c := tiny(t, b)
			ask := bytes.Repeat(request(protocol.OpTopicDescribe, 0, 0, 1, 0, "wide", nil), 5000) // 120 MB of answers
			go c.nc.Write(ask)
			q := connect(t, b)
			synctest.Wait()
			require.Greater(t, stat(b, "requests"), uint64(10))
			for range 50 {
				q.must(q.call(protocol.OpStats, 0, 0, "", nil))
			}
			runtime.GC()
			runtime.ReadMemStats(&after)
			require.Less(t, int64(after.HeapInuse)-int64(before.HeapInuse), int64(16<<20))
			for range 200 { // what is read comes whole and in order
				c.must(c.response(protocol.OpTopicDescribe, 1))
			}
		})
	})
}

// Handles are bounded over all connections, and those of a connection that ended are free.
func TestLimitsHandlesAreBoundedAcrossConnections(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t, brokertest.Options{Server: func(o *server.Options) { o.AllHandles = 5 }})
		p, q := connect(t, b), connect(t, b)
		for range 2 {
			p.open("t", 0)
			q.open("t", 0)
		}
		o := q.open("t", 0)
		refused := p.refused(p.call(protocol.OpOpen, 0, 0, "t", &protocol.Open{}))
		require.Equal(t, protocol.Quota, refused.Code)
		require.Contains(t, refused.Error(), "handles of all connections: 6 exceeds the limit of 5 (all_handles)")
		q.must(q.call(protocol.OpClose, 0, o.Handle, "", nil))
		p.open("t", 0)
		require.NoError(t, q.nc.Close())
		synctest.Wait()
		require.EqualValues(t, 1, stat(b, "connections"))
		p.open("t", 0)
		p.open("t", 0)
		require.Equal(t, protocol.Quota, p.refused(p.call(protocol.OpOpen, 0, 0, "t", &protocol.Open{})).Code)
	})
}

// On a real socket the broker waits without reading, so it can trade its large buffer for a small one.
func TestLimitsIncompleteFrameAfterALargeRunHoldsASmallBuffer(t *testing.T) {
	system.Test(t)
	b := brokertest.Start(t)
	p := connect(t, b)
	p.create("t", floor(protocol.LevelWritten))
	h := p.open("t", 0).Handle
	large := run(protocol.LevelTopic, h, 1, sized(500, 1000))
	p.write(append(large, large[:100]...))
	_, refused := p.ack(h)
	require.Nil(t, refused)
	requireSettled(t, func() bool { return stat(b, "bytes_buffered") == 4<<10 })
	p.write(large[100:])
	head, refused := p.ack(h)
	require.Nil(t, refused)
	require.EqualValues(t, 500, head.Offset())
}
