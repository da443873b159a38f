package sim

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	rules "github.com/millrace-mq/millrace/gateway/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/model"
	"github.com/millrace-mq/millrace/test/sim/workload"
)

// The epochs that open and close a share session, or join and leave a group.
const firstEpoch, lastEpoch = 0, -1

// shareMember makes its own requests, because a library hides when a record was acquired and what each answer was.
type shareMember struct {
	*kafkaClient
	workload *shareWorkload
	id       string
	gateway  *kgo.Broker // repeats no request

	memberEpoch, sessionEpoch int32
	lastHeartbeat             time.Duration
	held                      []*rules.Acquisition // in the order of their addresses
}

// runMember runs a member while it stays. It then closes in order, or vanishes.
func (w *shareWorkload) runMember(h *host, rng *rand.Rand, stays func() bool) {
	defer h.exit()
	m := &shareMember{kafkaClient: w.gateways.newKafkaClient(h), workload: w, id: fmt.Sprint("member-", h.number)}
	m.gateway = workload.OneOf(rng, m.SeedBrokers()...)
	for stays() && m.alive.Err() == nil {
		if err := m.step(m.alive, rng); err != nil {
			m.note("starts a new session: %v", err)
			m.gateway, m.sessionEpoch, m.held = workload.OneOf(rng, m.SeedBrokers()...), firstEpoch, nil
			workload.Sleep(m.alive, 300*time.Millisecond)
		}
	}
	if rng.IntN(3) == 0 && w.On("share.kill_members", 50) {
		w.Reach("share consumer killed")
		m.kill()
		return
	}
	m.note("closes, error %v", m.close(m.alive))
}

// step acknowledges what the member holds, fetches, and works on the new records.
func (m *shareMember) step(ctx context.Context, rng *rand.Rand) error {
	w := m.workload
	if m.memberEpoch == firstEpoch || w.Now()-m.lastHeartbeat > 5*time.Second {
		if err := m.heartbeat(ctx); err != nil {
			m.note("heartbeat: %v", err) // only the locks decide what it may acknowledge
		}
	}
	if rng.IntN(2) == 0 && len(m.held) > 0 {
		if err := m.acknowledge(ctx, m.decideAll(rng)); err != nil {
			return err
		}
	}
	if err := m.fetch(ctx, workload.OneOf[int32](rng, 1, 3, 10, 100), m.decideAll(rng)); err != nil {
		return err
	}
	if len(m.held) == 0 || !w.Loaded() {
		return nil
	}
	lock := w.history.Lock
	switch rng.IntN(12) {
	case 0: // it is too slow, or only just in time
		workload.Sleep(ctx, workload.Between(rng, lock*3/4, lock*3/2))
	case 1: // it renews the locks, and uses the time
		workload.Sleep(ctx, lock*2/3)
		if err := m.acknowledge(ctx, m.decideEach(func(*rules.Acquisition) rules.AckType { return rules.Renew })); err != nil {
			return err
		}
		workload.Sleep(ctx, lock*2/3)
	default:
		workload.Sleep(ctx, workload.Between(rng, 0, lock/5))
	}
	return nil
}

func (m *shareMember) heartbeat(ctx context.Context) error {
	request := &kmsg.ShareGroupHeartbeatRequest{GroupID: shareGroup, MemberID: m.id, MemberEpoch: m.memberEpoch}
	if m.memberEpoch == firstEpoch {
		request.SubscribedTopicNames = []string{m.workload.name}
	}
	m.memberEpoch, m.lastHeartbeat = firstEpoch, m.workload.Now()
	response, err := request.RequestWith(ctx, m.gateway)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return err
	}
	m.memberEpoch = response.MemberEpoch
	return nil
}

// decide returns what a consumer does with a record. Some records fail every time.
func (w *shareWorkload) decide(number int, rng *rand.Rand) rules.AckType {
	switch {
	case number%13 == 5:
		return rules.Release
	case number%17 == 3:
		return rules.Reject
	case rng.IntN(8) == 0:
		return rules.Release
	}
	return rules.Accept
}

// decision is an acknowledgement that is about to be sent.
type decision struct {
	*rules.Acquisition
	ack *rules.Ack
}

// decideAll gives up all records. Sometimes they fail together.
func (m *shareMember) decideAll(rng *rand.Rand) []decision {
	together := rng.IntN(6) == 0
	decisions := m.decideEach(func(a *rules.Acquisition) rules.AckType {
		if together {
			return rules.Release
		}
		return m.workload.decide(a.Number, rng)
	})
	m.held = nil
	return decisions
}

// decideEach records an acknowledgement of each record that the member holds.
func (m *shareMember) decideEach(decide func(*rules.Acquisition) rules.AckType) (decisions []decision) {
	w := m.workload
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, a := range m.held {
		ack := &rules.Ack{Call: model.Call{Start: w.Now(), End: model.Never}, Type: decide(a)}
		a.Acks = append(a.Acks, ack)
		decisions = append(decisions, decision{a, ack})
	}
	return decisions
}

// batchesOf returns the acknowledgements of a partition.
func batchesOf(decisions []decision, partition int32) (batches []kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch) {
	for _, d := range decisions {
		if int32(d.Partition) != partition {
			continue
		}
		offset := int64(d.Offset)
		if len(batches) == 0 || batches[len(batches)-1].LastOffset != offset-1 {
			batches = append(batches, kmsg.ShareFetchRequestTopicPartitionAcknowledgementBatch{FirstOffset: offset})
		}
		last := &batches[len(batches)-1]
		last.LastOffset, last.AcknowledgeTypes = offset, append(last.AcknowledgeTypes, int8(d.ack.Type))
	}
	return batches
}

// answer records the answer to the acknowledgements of a partition.
func (m *shareMember) answer(decisions []decision, partition int32, code int16) {
	w, err := m.workload, kerr.ErrorForCode(code)
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, d := range decisions {
		if int32(d.Partition) != partition {
			continue
		}
		m.note("%v %v, error %v", d.ack.Type, d.Address, err)
		d.ack.End, d.ack.NotHeld = w.Now(), errors.Is(err, kerr.InvalidRecordState)
		if err == nil {
			d.ack.Outcome = model.Done
			w.Reach("share " + d.ack.Type.String())
		} else if d.ack.NotHeld {
			w.Reach("share lock lost")
		}
	}
}

// acknowledge sends a ShareAcknowledge.
func (m *shareMember) acknowledge(ctx context.Context, decisions []decision) error {
	topic := kmsg.ShareAcknowledgeRequestTopic{TopicID: m.workload.id}
	for number := range int32(m.workload.partitions) {
		p := kmsg.ShareAcknowledgeRequestTopicPartition{Partition: number}
		for _, batch := range batchesOf(decisions, number) {
			p.AcknowledgementBatches = append(p.AcknowledgementBatches, kmsg.ShareAcknowledgeRequestTopicPartitionAcknowledgementBatch(batch))
		}
		topic.Partitions = append(topic.Partitions, p)
	}
	request := &kmsg.ShareAcknowledgeRequest{GroupID: new(shareGroup), MemberID: &m.id, ShareSessionEpoch: m.sessionEpoch,
		IsRenewAck: len(decisions) > 0 && decisions[0].ack.Type == rules.Renew, Topics: []kmsg.ShareAcknowledgeRequestTopic{topic}}
	response, err := request.RequestWith(ctx, m.gateway)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return err
	}
	m.sessionEpoch++
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			m.answer(decisions, p.Partition, p.ErrorCode)
		}
	}
	return nil
}

// fetch sends a ShareFetch with acknowledgements. The member holds no other records.
func (m *shareMember) fetch(ctx context.Context, limit int32, decisions []decision) error {
	w := m.workload
	topic := kmsg.ShareFetchRequestTopic{TopicID: w.id}
	for number := range int32(w.partitions) {
		topic.Partitions = append(topic.Partitions, kmsg.ShareFetchRequestTopicPartition{Partition: number, AcknowledgementBatches: batchesOf(decisions, number)})
	}
	request := &kmsg.ShareFetchRequest{GroupID: new(shareGroup), MemberID: &m.id, ShareSessionEpoch: m.sessionEpoch,
		MaxWaitMillis: 1000, MaxBytes: math.MaxInt32, MaxRecords: limit, Topics: []kmsg.ShareFetchRequestTopic{topic}}
	fetch := &rules.ShareFetch{Start: w.Now(), MaxRecords: int(limit)}
	response, err := request.RequestWith(ctx, m.gateway)
	if err == nil {
		err = kerr.ErrorForCode(response.ErrorCode)
	}
	if err != nil {
		return err
	}
	m.sessionEpoch++
	fetch.End = w.Now()
	for _, t := range response.Topics {
		for _, p := range t.Partitions {
			m.answer(decisions, p.Partition, p.AcknowledgeErrorCode)
			m.take(fetch, p)
		}
	}
	slices.SortStableFunc(m.held, func(a, b *rules.Acquisition) int { return cmp.Compare(a.Partition, b.Partition) })
	if len(m.held) == 0 { // an empty response may come at once
		workload.Sleep(ctx, 100*time.Millisecond)
	}
	return nil
}

// take records the records of a partition in a response.
func (m *shareMember) take(fetch *rules.ShareFetch, p kmsg.ShareFetchResponseTopicPartition) {
	w := m.workload
	batches := &kmsg.FetchResponseTopicPartition{Partition: p.Partition, RecordBatches: p.Records}
	decoded, _ := kgo.ProcessFetchPartition(kgo.ProcessFetchPartitionOpts{Partition: p.Partition}, batches, kgo.DefaultDecompressor(), nil)
	w.Require(decoded.Err == nil, "share/content", "%s cannot decode partition %d: %v", m.name, p.Partition, decoded.Err)
	w.mu.Lock()
	defer w.mu.Unlock()
	records := decoded.Records
	for _, acquired := range p.AcquiredRecords {
		for offset := acquired.FirstOffset; offset <= acquired.LastOffset; offset++ {
			present := len(records) > 0 && records[0].Offset == offset
			if !w.Require(present, "share/content", "%s has acquired %d@%d without its record", m.name, p.Partition, offset) {
				return
			}
			m.held = append(m.held, w.acquire(m.host, fetch, records[0], int(acquired.DeliveryCount)))
			records = records[1:]
		}
	}
}

// acquire records a delivery. The caller holds mu.
func (w *shareWorkload) acquire(h *host, fetch *rules.ShareFetch, r *kgo.Record, count int) *rules.Acquisition {
	a := &rules.Acquisition{Record: w.recordOf(r), Fetch: fetch, Count: count}
	h.note("acquires %v, delivery %d", a.Address, count)
	if count == w.history.Limit && count > 1 {
		w.Reach("share last delivery")
	}
	fetch.Records++
	w.history.Acquisitions = append(w.history.Acquisitions, a)
	return a
}

// close ends the session without acknowledging the records, and leaves the group.
func (m *shareMember) close(ctx context.Context) error {
	if len(m.held) > 0 {
		m.workload.Reach("share consumer closes with records")
	}
	m.decideEach(func(*rules.Acquisition) rules.AckType { return rules.Release }) // the close has that effect
	m.sessionEpoch, m.memberEpoch = lastEpoch, lastEpoch
	return errors.Join(m.acknowledge(ctx, nil), m.heartbeat(ctx))
}

// runLibraryMember runs franz-go's share consumer, which fetches ahead and acknowledges in the background.
func (w *shareWorkload) runLibraryMember(h *host, rng *rand.Rand, stays func() bool) {
	defer h.exit()
	c := w.gateways.newKafkaClient(h, kgo.ShareGroup(shareGroup), kgo.ConsumeTopics(w.name), kgo.FetchMaxWait(time.Second))
	started := w.Now()
	w.mu.Lock()
	w.history.FetchesAhead = true
	w.mu.Unlock()
	statuses := map[rules.AckType]kgo.AckStatus{rules.Accept: kgo.AckAccept, rules.Release: kgo.AckRelease, rules.Reject: kgo.AckReject}
	for stays() && workload.Sleep(c.alive, workload.Between(rng, 0, 200*time.Millisecond)) {
		ctx, cancel := context.WithTimeout(c.alive, time.Second)
		records := c.PollFetches(ctx).Records()
		cancel()
		for _, r := range records {
			w.Reach("share library")
			w.mu.Lock()
			// It is not known which response had the record, nor when that was asked for.
			a := w.acquire(h, &rules.ShareFetch{Start: started, End: w.Now(), MaxRecords: 1}, r, int(r.DeliveryCount()))
			ack := &rules.Ack{Call: model.Call{Start: w.Now(), End: model.Never}, Type: w.decide(a.Number, rng)}
			a.Acks, a.Buffered = append(a.Acks, ack), true
			w.mu.Unlock()
			h.note("%v %v", ack.Type, a.Address)
			r.Ack(statuses[ack.Type])
		}
	}
	h.note("closes")
	c.Close()
}
