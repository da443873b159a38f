package null

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"os"
	"slices"
	"sync"
	"syscall"
	"time"

	"github.com/twmb/franz-go/pkg/kbin"
	"github.com/twmb/franz-go/pkg/kmsg"
)

// The null Kafka server is the baseline of the gateway's benchmarks. It writes and syncs the batches that it receives, without
// checking or decoding them, and serves them from memory. What it costs is nearly all the client's and the disk's.

const (
	kafkaFileSize = 32 << 20 // written in advance and then reused, so that a sync changes no metadata

	// UnreadTopic is the Kafka topic whose batches are not kept in memory.
	UnreadTopic = "unread"

	recordCountAt = 57 // in a record batch
)

// kafkaVersions are the last versions that identify topics by name.
var kafkaVersions = map[kmsg.Key]int16{kmsg.Produce: 9, kmsg.Fetch: 11, kmsg.ListOffsets: 6, kmsg.Metadata: 9, kmsg.ApiVersions: 3, kmsg.InitProducerID: 4}

// ServeKafka runs the null Kafka server, with its file in the working directory.
func ServeKafka(addr string, partitions int) error {
	file, err := os.Create("kafka.data")
	if err != nil {
		return err
	}
	page := make([]byte, os.Getpagesize()) // larger writes would make larger folios, which are slower to sync
	for range kafkaFileSize / len(page) {
		if _, err := file.Write(page); err != nil {
			return err
		}
	}
	if err := file.Sync(); err != nil {
		return err
	}
	l, err := net.Listen("tcp", addr)
	if err != nil {
		return err
	}
	s := &kafkaServer{addr: l.Addr().(*net.TCPAddr), partitions: int32(partitions), logs: map[kafkaPartition]*kafkaLog{}}
	s.received.L, s.synced.L = &s.mu, &s.mu
	go func() {
		for c, err := l.Accept(); err == nil; c, err = l.Accept() {
			go s.serve(c)
		}
	}()
	return s.syncTo(file)
}

type kafkaServer struct {
	addr       *net.TCPAddr
	partitions int32 // of every topic

	mu               sync.Mutex
	received, synced sync.Cond
	logs             map[kafkaPartition]*kafkaLog
	unsynced         []byte
	replies          []func() // to the requests in unsynced
}

type kafkaPartition struct {
	topic  string
	number int32
}

type kafkaLog struct {
	batches []byte
	offsets []int64 // of each batch, and of the end
	starts  []int   // likewise, in batches
	syncing int     // batches that are durable after the running sync
	durable int     // batches
}

// log returns a partition; mu is held.
func (s *kafkaServer) log(topic string, number int32) *kafkaLog {
	p := kafkaPartition{topic, number}
	if s.logs[p] == nil {
		s.logs[p] = &kafkaLog{offsets: []int64{0}, starts: []int{0}}
	}
	return s.logs[p]
}

// syncTo writes and syncs once for all waiting requests, and answers them, until the file fails.
func (s *kafkaServer) syncTo(file *os.File) error {
	var data []byte
	var replies []func()
	for at := 0; ; at += len(data) {
		s.mu.Lock()
		for len(s.replies) == 0 {
			s.received.Wait()
		}
		data, s.unsynced = s.unsynced, data[:0]
		replies, s.replies = s.replies, replies[:0]
		for _, l := range s.logs {
			l.syncing = len(l.starts) - 1
		}
		s.mu.Unlock()
		if at+len(data) > kafkaFileSize {
			at = 0
		}
		if _, err := file.WriteAt(data, int64(at)); err != nil {
			return err
		}
		if err := syscall.Fdatasync(int(file.Fd())); err != nil {
			return err
		}
		s.mu.Lock()
		for _, l := range s.logs {
			l.durable = l.syncing
		}
		s.mu.Unlock()
		s.synced.Broadcast()
		for _, reply := range replies {
			reply()
		}
	}
}

// serve answers one connection until an error, which the client then reports. Responses keep their order because
// franz-go produces on a connection of its own.
func (s *kafkaServer) serve(c net.Conn) {
	defer c.Close()
	in := bufio.NewReaderSize(c, 64<<10)
	var body, out []byte
	for {
		var size int32
		if binary.Read(in, binary.BigEndian, &size) != nil {
			return
		}
		body = slices.Grow(body[:0], int(size))[:size]
		if _, err := io.ReadFull(in, body); err != nil {
			return
		}
		header := kbin.Reader{Src: body}
		request := kmsg.RequestForKey(header.Int16())
		request.SetVersion(header.Int16())
		correlation := header.Int32()
		header.NullableString() // the client's id
		if request.IsFlexible() {
			kmsg.SkipTags(&header)
		}
		if request.ReadFrom(header.Src) != nil {
			return
		}
		response := request.ResponseKind()
		reply := func() {
			out = kbin.AppendInt32(append(out[:0], 0, 0, 0, 0), correlation)
			if response.IsFlexible() && response.Key() != kmsg.ApiVersions.Int16() {
				out = append(out, 0) // no tags
			}
			out = response.AppendTo(out)
			binary.BigEndian.PutUint32(out, uint32(len(out)-4))
			if _, err := c.Write(out); err != nil {
				c.Close()
			}
		}
		if produce, ok := request.(*kmsg.ProduceRequest); ok {
			s.produce(produce, response.(*kmsg.ProduceResponse), reply)
		} else {
			s.answer(request, response)
			reply()
		}
	}
}

func (s *kafkaServer) answer(request kmsg.Request, response kmsg.Response) {
	switch r := response.(type) {
	case *kmsg.ApiVersionsResponse:
		for key, version := range kafkaVersions {
			r.ApiKeys = append(r.ApiKeys, kmsg.ApiVersionsResponseApiKey{ApiKey: key.Int16(), MaxVersion: version})
		}
	case *kmsg.InitProducerIDResponse:
		r.ProducerID = 1
	case *kmsg.MetadataResponse:
		r.Brokers = []kmsg.MetadataResponseBroker{{Host: s.addr.IP.String(), Port: int32(s.addr.Port)}}
		for _, asked := range request.(*kmsg.MetadataRequest).Topics {
			topic := kmsg.MetadataResponseTopic{Topic: asked.Topic}
			for n := range s.partitions {
				topic.Partitions = append(topic.Partitions, kmsg.MetadataResponseTopicPartition{Partition: n, LeaderEpoch: -1})
			}
			r.Topics = append(r.Topics, topic)
		}
	case *kmsg.ListOffsetsResponse: // consumers ask only for the start
		for _, asked := range request.(*kmsg.ListOffsetsRequest).Topics {
			topic := kmsg.ListOffsetsResponseTopic{Topic: asked.Topic}
			for _, p := range asked.Partitions {
				topic.Partitions = append(topic.Partitions, kmsg.ListOffsetsResponseTopicPartition{Partition: p.Partition, LeaderEpoch: -1})
			}
			r.Topics = append(r.Topics, topic)
		}
	case *kmsg.FetchResponse:
		s.fetch(request.(*kmsg.FetchRequest), r)
	}
}

func (s *kafkaServer) produce(request *kmsg.ProduceRequest, r *kmsg.ProduceResponse, reply func()) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, sent := range request.Topics {
		topic := kmsg.ProduceResponseTopic{Topic: sent.Topic}
		for _, p := range sent.Partitions {
			s.unsynced = append(s.unsynced, p.Records...)
			result := kmsg.ProduceResponseTopicPartition{Partition: p.Partition, LogAppendTime: -1}
			if sent.Topic != UnreadTopic {
				result.BaseOffset = s.log(sent.Topic, p.Partition).add(p.Records)
			}
			topic.Partitions = append(topic.Partitions, result)
		}
		r.Topics = append(r.Topics, topic)
	}
	s.replies = append(s.replies, reply)
	s.received.Signal()
}

func (l *kafkaLog) add(batch []byte) (base int64) {
	base = l.offsets[len(l.offsets)-1]
	binary.BigEndian.PutUint64(batch, uint64(base))
	l.batches = append(l.batches, batch...)
	l.starts = append(l.starts, len(l.batches))
	l.offsets = append(l.offsets, base+int64(binary.BigEndian.Uint32(batch[recordCountAt:])))
	return base
}

// read returns the durable batches from offset on, up to the first that reaches limit bytes.
func (l *kafkaLog) read(offset int64, limit int) []byte {
	from, _ := slices.BinarySearch(l.offsets[:l.durable], offset)
	to, _ := slices.BinarySearch(l.starts[:l.durable], l.starts[from]+limit)
	return l.batches[l.starts[from]:l.starts[to]]
}

func (s *kafkaServer) fetch(request *kmsg.FetchRequest, r *kmsg.FetchResponse) {
	s.mu.Lock()
	defer s.mu.Unlock()
	due := false
	defer time.AfterFunc(time.Duration(request.MaxWaitMillis)*time.Millisecond, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		due = true
		s.synced.Broadcast()
	}).Stop()
	for {
		r.Topics = r.Topics[:0]
		for _, asked := range request.Topics {
			topic := kmsg.FetchResponseTopic{Topic: asked.Topic}
			for _, p := range asked.Partitions {
				l, result := s.log(asked.Topic, p.Partition), kmsg.NewFetchResponseTopicPartition()
				result.Partition, result.HighWatermark = p.Partition, l.offsets[l.durable]
				result.RecordBatches = l.read(p.FetchOffset, int(p.PartitionMaxBytes))
				due = due || len(result.RecordBatches) > 0
				topic.Partitions = append(topic.Partitions, result)
			}
			r.Topics = append(r.Topics, topic)
		}
		if due {
			return
		}
		s.synced.Wait()
	}
}
