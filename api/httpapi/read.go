package httpapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/match"
)

const (
	defaultReadLimit = 100
	maxScanBytes     = 64 << 20  // of log that one request examines
	readCredit       = 256 << 10 // bytes that the broker sends ahead of a request
	accountStep      = 64 << 10  // bytes by which a response grows between two looks at the budget

	minReadCredit       = 16 << 10 // a block of the log's index; the end of a shorter run is found by reading that block
	assumedMessageBytes = 128      // until a partition has delivered some
	minShare            = 2000     // messages of a page for which another partition is worth its subscription
	groupGrowth         = 4        // how many times more partitions are tried after some had too few messages

	headerCursor = "Millrace-Cursor"
	headerSuffix = "Millrace-Cursor-Suffix"
	headerMore   = "Millrace-More"
)

type readInput struct {
	topicPath
	partitionChoice
	From     *position `query:"from" doc:"Resolved in each partition. Default: start, or end for an event stream."`
	Cursor   string    `query:"cursor" long:"yes" doc:"Continue after an earlier response, whose Millrace-Cursor header or event id it is. Overrides from."`
	To       *position `query:"to" doc:"Stop before this position."`
	Limit    uint32    `query:"limit" range:"1-10000" doc:"Messages. The first page shares them among the partitions that have some, and in later pages the partitions take turns. Default: 100."`
	Wait     duration  `query:"wait" doc:"If there is no message, wait this long for one. At most 5m."`
	Key      *string   `query:"key" long:"yes" doc:"Only messages with this key."`
	Contains string    `query:"contains" doc:"Only messages whose value contains this text."`
	headerChoice

	QueueOnly bool `query:"include_queue_only" doc:"Also the messages that are meant for one queue: steps of flows, and redriven dead letters. A request for one address (partition, an offset as from, and limit 1) implies it."`
}

// namesOneMessage reports whether the request looks up a message by its address, as clients do for a job, instead of
// reading a stream.
func (in *readInput) namesOneMessage(from protocol.Position) bool {
	byAddress := in.Partition != nil && from.Kind == protocol.PositionOffset && in.Cursor == ""
	return byAddress && in.Limit == 1 && in.Wait == 0
}

// message names the fields of a message besides key, value and headers.
type message struct {
	Topic     string  `json:"topic"`
	Partition uint32  `json:"partition"`
	Offset    uint64  `json:"offset"`
	Timestamp instant `json:"timestamp" doc:"When the broker appended it."`
	Lane      string  `json:"lane,omitzero" enum:"critical,high,low,background" doc:"The priority, unless it is normal."`
}

func laneText(l protocol.Lane) string {
	if l == protocol.LaneNormal {
		return ""
	}
	return l.String()
}

// reader reads the partitions of one request.
//
// scan reads what is stored, one partition at a time, so that memory does not grow with the number of partitions.
// follow then waits on all of them at once.
type reader struct {
	*exchange
	session *session
	in      *readInput
	events  bool
	match   *match.Pattern // nil = any headers

	parts      []readPart
	grown      <-chan struct{} // closed when the topic gains partitions; nil if the request names a partition
	out        messageLines
	counted    int  // bytes of out that count as outgoing
	overBudget bool // the budget has no room for more of out
	count      int  // messages in out
	scanned    int  // bytes of frames
	more       bool // stored messages remain after the cursor

	topic   uint64 // the topic's ID; 0 = not asked for
	opening string // the type of a stream's first event, until that is in out
}

// readPart is the state of one partition.
type readPart struct {
	number    uint32
	next      protocol.Position // an offset after the first subscription
	announced protocol.Position // next, as of the last event id
	end       uint64            // where the current scan stops
	quota     int               // messages that it may still add to the response
	intake    *httplimit.Intake // of its current subscription
}

// read serves GET /messages: as an event stream if the client accepts one, and otherwise as one page of JSON Lines.
func read(x *exchange, s *session, in *readInput) (sent, error) {
	pattern, err := in.pattern()
	if err != nil {
		return sent{}, err
	}
	r := &reader{exchange: x, session: s, in: in, events: x.wantsEvents(), match: pattern}
	x.quota.CountLargeStack()
	from := protocol.Start
	if r.events {
		if in.To != nil || in.Limit != 0 || in.Wait != 0 {
			return sent{}, badRequest(`an event stream does not end: leave out "to", "limit" and "wait"`)
		}
		// A stream starts with new messages by default. A browser that reconnects sends its cursor as Last-Event-ID.
		from, in.Cursor = protocol.End, cmp.Or(x.r.Header.Get("Last-Event-ID"), in.Cursor)
	}
	if in.From != nil {
		from = in.From.at(x.now())
	}
	in.QueueOnly = in.QueueOnly || in.namesOneMessage(from)
	if in.To != nil && in.Wait != 0 {
		return sent{}, badRequest(`give either "to" or "wait"`)
	}
	if err := in.Wait.atMost("wait", maxWait); err != nil {
		return sent{}, err
	}
	if r.events {
		return sent{}, r.stream(from)
	}
	// The topic's ID is taken before the read, so that offsets of a deleted topic never get the ID of its successor.
	topic := r.localID()
	if err := r.start(from); err != nil {
		return sent{}, err
	}
	return sent{}, r.poll(topic)
}

// localID returns the ID that the topic has in this node's copy of the metadata, or 0.
func (r *reader) localID() uint64 {
	host, err := r.broker.Host(r.r.Context())
	if err != nil { // the read fails for the same reason
		return 0
	}
	return host.Topic(r.in.Topic).ID
}

// start chooses the partitions and the position at which each begins. A cursor overrides from. It is either a time, or
// one offset for each partition that the topic had then.
func (r *reader) start(from protocol.Position) error {
	if err := protocol.ValidTopic(r.in.Topic); err != nil {
		return err
	}
	cursor := r.in.Cursor
	if since, err := strconv.ParseUint(strings.TrimPrefix(cursor, timeMark), 10, 63); err == nil && strings.HasPrefix(cursor, timeMark) {
		from, cursor = protocol.Position{Kind: protocol.PositionTime, Value: since}, ""
	} else if cursor != "" {
		// A cursor of offsets has none for the partitions that were added since, so those are read from their start.
		from = protocol.Start
	}
	// identify removes the topic's ID from the cursor, and checks that it is still that of this topic.
	offsets, err := r.identify(cursor)
	if err != nil {
		return err
	}
	if r.in.Partition != nil {
		r.parts = []readPart{{number: *r.in.Partition, next: from}}
	} else if _, err := r.addPartitions(from); err != nil {
		return err
	}
	if offsets == "" {
		return nil
	}
	for i, text := range strings.Split(offsets, ".") {
		offset, err := strconv.ParseUint(text, 10, 64)
		if err != nil || i >= len(r.parts) {
			return badRequest("cursor %.100q is not from a read of %s", r.in.Cursor,
				display.Plural(len(r.parts), "this partition", fmt.Sprintf("these %d partitions", len(r.parts))))
		}
		r.parts[i].next = protocol.At(offset)
	}
	return nil
}

// addPartitions adds the partitions of the topic that the reader does not have yet.
func (r *reader) addPartitions(from protocol.Position) (added bool, err error) {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	facts, err := r.session.Inspect(ctx, r.in.Topic, false)
	if err != nil {
		return false, err
	}
	r.grown = facts.Grown
	for n := uint32(len(r.parts)); n < facts.Partitions; n++ {
		r.parts, added = append(r.parts, readPart{number: n, next: from}), true
	}
	return added, nil
}

// appendCursor appends the next offset of each partition, separated by dots.
func (r *reader) appendCursor(dst []byte) []byte {
	for i := range r.parts {
		if i > 0 {
			dst = append(dst, '.')
		}
		dst = strconv.AppendUint(dst, r.parts[i].next.Value, 10)
	}
	return dst
}

// poll answers with one page of JSON Lines, and the cursor for the next in a header. If no stored message matches and
// the request has a wait, it waits for new ones. topic is the ID that the topic had before the read, or 0.
func (r *reader) poll(topic uint64) error {
	limit := int(cmp.Or(r.in.Limit, defaultReadLimit))
	timer := time.NewTimer(r.waitTime(r.in.Wait))
	defer timer.Stop()
	err := r.scan(limit)
	// No stored message has matched, so wait for new ones.
	for err == nil && r.count == 0 && !r.more && r.in.Wait > 0 {
		err = r.follow(timer.C, limit, func(expired bool) (bool, error) { return expired || r.count > 0 || r.more, nil })
		if _, dropped := errors.AsType[httplimit.NoRoom](err); !dropped || r.count > 0 {
			break
		}
		// New messages were dropped for lack of memory. They are stored, so scan can wait for room and read them.
		err = r.scan(limit)
	}
	// An error after some messages is not returned. The next request, from the cursor, reports it.
	if err != nil && r.count == 0 {
		return err
	}
	h := r.w.Header()
	h["Content-Type"], h["Cache-Control"] = typeLines, noStore
	// The length lets a client notice a truncated page, whose cursor would skip messages.
	h.Set("Content-Length", strconv.Itoa(r.out.size()))
	cursor := r.appendCursor(nil)
	// With the topic's ID, a later read notices if the topic was created again.
	if topic = cmp.Or(r.topic, topic, r.localID()); topic != 0 {
		cursor = strconv.AppendUint(append(cursor, topicMark...), topic, 10)
	}
	h.Set(headerCursor, string(cursor))
	h.Set(headerSuffix, "") // released programs append it to the cursor, and may fail without the header
	h.Set(headerMore, strconv.FormatBool(r.more || err != nil))
	if err := r.transmit(r.out.size(), r.out.writeTo); err != nil {
		r.options.Log.Debug("HTTP response not sent", "peer", r.r.RemoteAddr, "error", err)
	}
	return nil
}

// subscribe subscribes to the partitions with some indexes at their cursors, and stores the start and end offsets that
// the broker resolves. Each delivers to its intake. The caller unsubscribes, also after an error.
func (r *reader) subscribe(slots []int, request protocol.Subscribe) ([]*native.Subscription, error) {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	subs := make([]*native.Subscription, len(slots))
	// A group gets as many goroutines as all partitions would, so that several groups take no longer than one.
	share := max(1, native.SubscribeShare*len(slots)/len(r.parts))
	err := native.Each(len(subs), share, func(i int) (err error) {
		p, m := &r.parts[slots[i]], request
		m.From = p.next
		var payload []byte
		var reply protocol.SubscribeReply
		subs[i], payload, err = r.session.Subscribe(ctx, r.in.Topic, p.number, p.intake.Inbox, slots[i],
			protocol.OpSubscribe, func(id uint32) native.Message { m.Subscription = id; return &m })
		if err == nil {
			err = reply.Decode(payload)
		}
		if err == nil {
			p.next, p.end = protocol.At(reply.Start), min(reply.Stop, reply.End)
		}
		return err
	})
	return subs, r.confirmTopic(err)
}

// scan adds at most limit stored messages to the response. If the memory budget has no room, it returns the messages
// that it has, and waits for room only if it has none.
func (r *reader) scan(limit int) error {
	defer r.quota.Refund()
	for {
		err := r.subscribeAndScan(limit)
		need, dropped := errors.AsType[httplimit.NoRoom](err)
		if !dropped {
			return err
		}
		r.more = true
		if r.count > 0 || r.out.size() > 0 {
			return nil
		}
		if err := r.quota.AwaitRoom(r.r.Context(), need); err != nil {
			return err
		}
	}
}

// subscribeAndScan fills the response from the partitions' cursors, up to limit messages.
func (r *reader) subscribeAndScan(limit int) error {
	ctx, cancel := context.WithTimeout(r.r.Context(), requestTimeout)
	defer cancel()
	request := protocol.Subscribe{Flags: protocol.SubscribeSlices, HasTo: true, To: protocol.End}
	if r.in.To != nil {
		request.To = r.in.To.at(r.now())
	}
	attempt := func() error { return r.scanInTurn(ctx, request, limit) }
	err := native.Repeat(ctx, attempt)
	// Without slices, the broker verifies the frames at the cursors. It then knows of the damage, and can repair it.
	if isUnreadable(err) {
		request.Flags = 0
		err = native.Repeat(ctx, attempt)
	}
	return err
}

// scanInTurn reads groups of partitions until the response is full and more is known to remain, or until all are read.
// Each subscription costs a seek, so the first group has only as many partitions as can get a large share of the page.
func (r *reader) scanInTurn(ctx context.Context, request protocol.Subscribe, limit int) error {
	behind := r.more
	r.more = false
	rest := r.slotsInTurn()
	size := len(rest)
	if r.resolved() {
		rest, size = r.withoutIdle(ctx, rest), max(1, limit/minShare)
	}
	// Damage and read errors are reported last, so that the order does not decide which partitions can be read.
	var damage error
	for ; len(rest) > 0; size *= groupGrowth {
		if len(rest) <= 2*size { // another round trip would cost more than it can save
			size = len(rest)
		}
		switch err := r.scanGroup(ctx, rest[:size], request, limit, behind); {
		case isUnreadable(err):
			damage = cmp.Or(damage, err)
		case err != nil:
			return err
		}
		if rest = rest[size:]; r.more && (r.count >= limit || r.full()) {
			break
		}
	}
	return damage
}

// withoutIdle removes the slots whose partitions are known to end at their cursors. One always remains, because its
// subscription checks the user's rights.
func (r *reader) withoutIdle(ctx context.Context, slots []int) []int {
	host, err := r.broker.Host(ctx)
	if err != nil { // the read fails for the same reason
		return slots
	}
	first, ends := slots[0], host.Ends(r.in.Topic)
	slots = slices.DeleteFunc(slots, func(slot int) bool {
		p := &r.parts[slot]
		return int(p.number) < len(ends) && ends[p.number] != protocol.NoStop && ends[p.number] == p.next.Value
	})
	if len(slots) == 0 {
		return []int{first}
	}
	return slots
}

// resolved reports whether a cursor has given the offsets of all partitions, and a stream has begun. Until then, every
// partition must be asked for its position.
func (r *reader) resolved() bool {
	isOpen := func(p readPart) bool { return p.next.Kind != protocol.PositionOffset }
	return r.continues() && r.opening == "" && !slices.ContainsFunc(r.parts, isOpen)
}

// continues reports whether the response is one of a series.
func (r *reader) continues() bool { return r.events || r.in.Cursor != "" }

// slotsInTurn returns the indexes of r.parts in the order in which they are read. The order is shuffled as a whole,
// because a rotation would favor a partition that follows empty ones.
func (r *reader) slotsInTurn() []int {
	slots := make([]int, len(r.parts))
	for i := range slots {
		slots[i] = i
	}
	if r.continues() {
		r.chance().Shuffle(len(slots), func(i, j int) { slots[i], slots[j] = slots[j], slots[i] })
	}
	return slots
}

// scanGroup subscribes to some partitions, and divides the rest of limit among those that have unread messages. It
// reads them one at a time. In a series of responses, the first keeps its turn. The others follow with the fewest
// messages first, so that each leaves the rest of its quota to those that can use it.
func (r *reader) scanGroup(ctx context.Context, slots []int, request protocol.Subscribe, limit int, behind bool) error {
	for _, slot := range slots {
		r.parts[slot].intake = r.quota.NewIntake()
		r.parts[slot].intake.Behind = behind
	}
	subs, err := r.subscribe(slots, request)
	defer native.Unsubscribe(subs...)
	if err != nil {
		return err
	}
	r.appendOpening()
	unread := slices.DeleteFunc(slices.Clone(subs), func(s *native.Subscription) bool { return r.backlog(s) == 0 })
	others := unread
	if r.continues() && len(unread) > 0 {
		others = unread[1:]
	}
	slices.SortStableFunc(others, func(a, b *native.Subscription) int { return cmp.Compare(r.backlog(a), r.backlog(b)) })
	var damage error
	for i, s := range unread {
		p := &r.parts[s.Slot]
		partitionsLeft := len(unread) - i
		p.quota = (limit - r.count + partitionsLeft - 1) / partitionsLeft // rounded up
		// The first partition also gets what the others cannot use.
		if i == 0 {
			p.quota = max(p.quota, limit-r.count-r.demand(unread[1:], p.quota))
		}
		switch err := r.scanPart(ctx, s, p); {
		case isUnreadable(err):
			damage = cmp.Or(damage, err)
		case err != nil:
			return err
		}
		r.more = r.more || r.backlog(s) > 0
	}
	return damage
}

// isUnreadable reports whether the broker has ended a subscription at messages that it cannot read.
func isUnreadable(err error) bool {
	return errors.Is(err, protocol.Corrupt) || errors.Is(err, protocol.Throttled) ||
		errors.Is(err, protocol.StorageFailed)
}

// chance returns the source of the partitions' order. Only the first is certain to find room in the response, so a
// fixed order would let a busy partition starve the others. Requests share no state, so it depends on the cursor.
func (r *reader) chance() *rand.Rand {
	var progress uint64
	for i := range r.parts {
		progress += r.parts[i].next.Value
	}
	return rand.New(rand.NewPCG(progress, 0))
}

// demand returns how many messages the partitions of subs can supply if each may add at most quota. scanGroup
// gives the rest of the page to the partition that it reads first.
func (r *reader) demand(subs []*native.Subscription, quota int) (n int) {
	for _, s := range subs {
		n += int(min(r.backlog(s), uint64(quota)))
	}
	return n
}

// backlog returns the number of offsets between a partition's cursor and the end of the read.
func (r *reader) backlog(s *native.Subscription) uint64 {
	p := &r.parts[s.Slot]
	return p.end - min(p.end, p.next.Value)
}

// full reports whether the response takes nothing more. Each response makes progress, however large a message is.
func (r *reader) full() bool {
	return r.out.size() >= httplimit.MaxReplyBytes || r.scanned >= maxScanBytes || r.overBudget
}

// account updates the memory budget to the current size of the response. If the budget has no room for more, the
// response ends here. One that has no message yet or is still small goes on, so that every request makes progress.
func (r *reader) account() {
	size := r.out.memory()
	if size != r.counted {
		r.overBudget = !r.quota.Hold(size-r.counted) && r.count > 0 && size >= accountStep
		r.counted = size
	}
}

// scanPart reads one partition until its end, its quota or the end of the response. It gives the broker credit in small
// steps, so that little is sent that the response cannot take.
func (r *reader) scanPart(ctx context.Context, s *native.Subscription, p *readPart) error {
	defer p.intake.Close()
	first, granted, received := p.next.Value, 0, 0
	for p.next.Value < p.end && p.quota > 0 && !r.full() {
		if credit := r.creditFor(p, received, p.next.Value-first) - (granted - received); credit > 0 {
			s.Credit(credit)
			granted += credit
		}
		arrived, err := p.intake.Wait(ctx, nil, nil)
		if err != nil {
			return err
		}
		for i := range arrived {
			received += arrived[i].Size
			if err := r.take(p.intake, &arrived[i]); err != nil {
				return err
			}
		}
	}
	return nil
}

// creditFor estimates the bytes of log that the rest of a partition's quota needs, after some offsets have taken some
// bytes.
func (r *reader) creditFor(p *readPart, bytes int, offsets uint64) int {
	if searches := r.in.Key != nil || r.in.Contains != "" || r.match != nil; searches {
		return readCredit
	}
	each := assumedMessageBytes
	if offsets > 0 {
		each = min(bytes/int(offsets)+1, readCredit)
	}
	return min(max(p.quota*each, minReadCredit), readCredit)
}

// take adds the selected messages of a delivery to the response and advances the cursor. It stops where the
// partition's quota or the response is exhausted.
func (r *reader) take(in *httplimit.Intake, d *native.Delivery) error {
	defer r.account()
	defer in.Release(d)
	if err := cmp.Or(d.Err, r.checkLogin()); err != nil {
		return err
	}
	p := &r.parts[d.Sub.Slot]
	// complete says that no record has been left out yet, so that the cursor may advance.
	complete := p.quota > 0
	err := d.EachFrame(func(f protocol.Frame) (bool, error) {
		if f.Compressed() {
			// A compressed delivery may expand a thousandfold, so the limit on scanned bytes is checked before each frame.
			complete = complete && r.scanned < maxScanBytes
			if !complete {
				p.quota = 0
				return false, nil
			}
			r.scanned += f.DecompressedSize()
		}
		prelude, records := f.Prelude(), protocol.Records(f)
		wanted := r.in.QueueOnly || !flow.IsQueueOnly(&prelude)
		for wanted && complete && records.Next() {
			record := &records.Record
			if record.Offset < p.next.Value || record.Offset >= p.end {
				continue
			}
			complete = p.quota > 0 && r.out.size() < httplimit.MaxReplyBytes && !r.overBudget
			if !complete {
				p.quota = 0 // later deliveries must not move the cursor past this message
				break
			}
			p.next.Value = record.Offset + uint64(record.Span)
			keyMatches := r.in.Key == nil || record.Key != nil && string(record.Key) == *r.in.Key
			headersMatch := r.match == nil || r.match.Selects(record.Headers)
			if keyMatches && headersMatch && bytes.Contains(record.Value, []byte(r.in.Contains)) {
				r.appendMessage(p, prelude.EffectiveLane(), record)
			}
		}
		// Move the cursor to the end of the frame, also past offsets that have no record.
		_, end := f.Span()
		if complete && records.Err() == nil {
			p.next.Value = max(p.next.Value, min(end, p.end))
		}
		return complete, records.Err()
	})
	// The partition has been read to its end. Compaction may have removed the last offsets, so the cursor moves past
	// them.
	if err == nil && complete && d.Flags&protocol.DeliverDone != 0 {
		p.next.Value = max(p.next.Value, p.end)
	}
	r.scanned += len(d.Frames)
	return err
}

// appendMessage appends a message to the response, as a JSON line or an event, and counts it against its partition's
// quota.
func (r *reader) appendMessage(p *readPart, lane protocol.Lane, record *protocol.Record) {
	out := &r.out
	// With many partitions the cursor is longer than most messages, so it follows each write instead of each event.
	if r.events && len(r.parts) <= idEachEvent {
		r.appendID()
	}
	if r.events {
		out.text = append(out.text, "data: "...)
	}
	out.appendLine(r.in.Topic, p.number, record)
	if lane != protocol.LaneNormal {
		out.text = out.text[:len(out.text)-len("}\n")] // reopen the object to add a field
		out.text = append(out.text, `,"lane":"`...)
		out.text = append(out.text, lane.String()...)
		out.text = append(out.text, "\"}\n"...)
	}
	if r.events {
		out.text = append(out.text, '\n')
	}
	r.count++
	p.quota--
	if out.memory()-r.counted >= accountStep {
		r.account()
	}
}

// follow waits for new messages and adds them to the response, up to limit. It calls step after each group of
// deliveries and when timer fires, until step says that it is done or the API stops. It subscribes again when the topic
// gains partitions, and after a transient error while the response is still empty.
func (r *reader) follow(timer <-chan time.Time, limit int, step func(expired bool) (done bool, err error)) error {
	for pause := time.Millisecond; ; pause = min(2*pause, time.Second) {
		err := r.followOnce(timer, limit, step)
		if errors.Is(err, native.ErrGrown) {
			if _, err = r.addPartitions(protocol.Start); err == nil {
				continue
			}
		}
		if err == nil || !native.Transient(err) || r.count > 0 {
			return err
		}
		select {
		case <-time.After(pause):
		case <-timer:
			return err
		case <-r.r.Context().Done():
			return err
		}
	}
}

// followOnce is one attempt of follow: it subscribes to all partitions at their cursors, and takes deliveries as they
// arrive.
//
// Unlike in scan, the partitions do not divide limit; each delivery may use all that is left. Once the response is
// full, followOnce sets r.more and ignores further deliveries. The cursors have not passed those, so the next scan
// reads them.
func (r *reader) followOnce(timer <-chan time.Time, limit int, step func(expired bool) (bool, error)) error {
	in := r.quota.NewIntake()
	defer in.Close()
	for i := range r.parts {
		r.parts[i].intake = in
	}
	subs, err := r.subscribe(r.slotsInTurn(), protocol.Subscribe{Credit: uint64(max(1, readCredit/len(r.parts)))})
	defer native.Unsubscribe(subs...)
	if err != nil {
		return err
	}
	for i := range r.parts {
		// subscribe has set the current ends, but following goes on beyond them.
		r.parts[i].end = protocol.NoStop
	}
	for {
		arrived, err := in.Watch(r.r.Context(), timer, r.stopping.Done(), r.grown)
		if err != nil || r.stopping.Err() != nil {
			return err
		}
		for i := range arrived {
			d := &arrived[i]
			p, size := &r.parts[d.Sub.Slot], len(d.Frames)
			p.quota = limit - r.count
			if r.more {
				break
			}
			if err := r.take(in, d); err != nil {
				return err
			}
			r.more = p.quota == 0 || r.full()
			d.Sub.Credit(size)
		}
		timerFired := arrived == nil
		if done, err := step(timerFired); done || err != nil {
			return err
		}
	}
}

func describeRead(g *generator, op *operation) {
	each := media{Schema: &schema{Type: "string"}, ItemSchema: withContent[message]{}.schema(g)}
	op.Parameters = append(op.Parameters, parameter{Name: "Last-Event-ID", In: "header", Description: "Resume an event stream after the event with this id. Overrides cursor and from.", Schema: &schema{Type: "string"}})
	op.Responses["200"] = &response{
		Description: "One message for each line, or for each event without a type. A cursor event carries only an id. A reset event says that " +
			"the topic was created again and is read from its start. A problem event carries the error that ends the connection; " +
			"a stream that cannot start because of an error that may pass gets 200 and that event.",
		Content: map[string]media{mediaLines: each, mediaEvents: each},
		Headers: map[string]parameter{
			headerCursor: {Description: "Pass it as cursor to continue. That read gets 416 if the topic was deleted and created again.", Schema: &schema{Type: "string"}},
			headerSuffix: {Description: "Always empty.", Schema: &schema{Type: "string"}},
			headerMore:   {Description: "true if the read stopped at a limit, not at its end.", Schema: &schema{Type: "boolean"}},
		},
	}
}
