package httpapi

import (
	"cmp"
	"net/http"
	"time"

	"github.com/millrace-mq/millrace/api/lease"
	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/protocol"
)

type receiveInput struct {
	queuePath
	Max        uint32   `query:"max" json:"max" default:"1" range:"1-1000" doc:"Messages. There may be fewer although more are ready: retries near their limit come in smaller sets, and a last attempt alone."`
	Wait       duration `query:"wait" json:"wait" doc:"If no message is ready, wait this long for one. At most 5m."`
	Visibility duration `query:"visibility" json:"visibility" doc:"How long the messages stay leased, at most 12h. Default: the queue's setting."`
	Consumer   string   `query:"consumer" json:"consumer" doc:"The worker's name in traces and dead letters. Default: its address."`
	Create     bool     `query:"create" json:"create" default:"true" doc:"Create a missing topic, and a missing queue, which starts at the beginning of the topic."`
	Match      *string  `query:"match" json:"match" doc:"The filter of a new queue, such as type=order.*. If the queue has a different one, the receive fails with EXISTS. The check needs the right describe and takes time, so send it only with a worker's first receive."`
	Revision   *uint64  `query:"revision" json:"revision" doc:"The revision of match, from 1. A queue with a higher revision is accepted with any filter."`
}

type leasedMessage struct {
	Receipt string `json:"receipt" doc:"Settles the message, on any node."`
	Attempt uint16 `json:"attempt" doc:"1 for the first delivery."`

	FilterHeader string `json:"filter_header,omitzero" doc:"Only if a name occurs twice in headers: the name that the queue's filter reads. The filter uses its first value."`
	message

	receipt lease.Receipt
}

type received struct {
	Messages   []withContent[leasedMessage] `json:"messages"`
	Visibility float64                      `json:"visibility_seconds" doc:"How long the leases last."`
}

func (r received) visibility() time.Duration {
	return time.Duration(r.Visibility * float64(time.Second))
}

func (r received) receipts() []lease.Receipt {
	list := make([]lease.Receipt, len(r.Messages))
	for i := range list {
		list[i] = r.Messages[i].fields.receipt
	}
	return list
}

// receiveResponse encodes the messages of a receive, and counts them against the in-flight budget.
type receiveResponse struct {
	*exchange
	queue   lease.Queue
	size    int   // bytes
	dropped error // NoRoom: the messages are released, and leased again when there is room
}

// Encode converts a leased message to its JSON form, and counts its memory. If there is no room for it, the error is
// kept for Check, and the messages are then released.
func (r *receiveResponse) Encode(m lease.Message) withContent[leasedMessage] {
	content, err := r.holdContentWith(m.Record, keepDelivered)
	r.size, r.dropped = r.size+content.size(), cmp.Or(r.dropped, err)
	place := message{r.queue.Topic, m.Receipt.Partition, m.Receipt.Offset, instant(m.Record.Timestamp), laneText(m.Lane)}
	filterHeader := r.filterHeaderOf(r.queue, m.Record.Headers)
	fields := leasedMessage{m.Receipt.Encode(r.queue), m.Attempt, filterHeader, place, m.Receipt}
	return withContent[leasedMessage]{fields, content}
}

func (r *receiveResponse) Full() bool   { return r.dropped != nil || r.quota.ReplyFull(r.size) }
func (r *receiveResponse) Check() error { return cmp.Or(r.checkLogin(), r.dropped) }

func (p queuePath) name() lease.Queue { return lease.Queue{Topic: p.Topic, Name: p.Queue} }

// receive leases messages of a queue and writes them to the response, waiting for some if the request asks for that. If
// memory for a message is lacking, the message is released, and the lease is tried again once there is room. A request
// with a filter first creates or checks the queue.
func receive(x *exchange, s *session, in *receiveInput) (received, error) {
	_, badRevision := revisionOf(in.Revision)
	if err := cmp.Or(in.Wait.atMost("wait", maxWait), in.Visibility.atMost("visibility", maxVisibility), badRevision); err != nil {
		return received{}, err
	}
	if in.Match != nil {
		if _, err := withClient(requireFilter)(x, in); err != nil {
			return received{}, err
		}
		in.Create = false // a queue that is deleted now must not return without its filter
	}
	out, err := in.leaseWithRoom(x, s)
	if err == nil {
		in.handOut(x, s, out, func() bool { return x.sendJSON(http.StatusOK, typeJSON, out) })
	}
	return out, err
}

// leaseWithRoom waits for messages. If they do not fit the budget for responses, they are released, and it tries again
// when withRoom has reserved the room for them.
func (in *receiveInput) leaseWithRoom(x *exchange, s *session) (received, error) {
	x.quota.BeginWait()
	until := time.Now().Add(x.waitTime(in.Wait))
	hasRoom := false
	return withRoom(func(x *exchange, in *receiveInput) (received, error) {
		if hasRoom { // another worker may have taken the message, and its room must not stay reserved during the wait
			out, err := leaseMessages(x, s, in.request(x, 0))
			if len(out.Messages) > 0 || err != nil && !native.Transient(err) {
				return out, err
			}
			x.quota.Refund()
		}
		hasRoom = true // in any further call
		return leaseMessages(x, s, in.request(x, time.Until(until)))
	})(x, in)
}

// handOut calls send to write leased messages to the response. If that fails, the worker never sees them, so they are
// released without using an attempt. On a standalone broker, the jobs of a named worker are also tracked, so that a
// shutdown can wait for them.
func (in *receiveInput) handOut(x *exchange, s *session, leased received, send func() (written bool)) {
	receipts := leased.receipts()
	if standalone := x.options.Logins == nil; standalone && in.Consumer != "" {
		x.jobs.add(receipts, leased.visibility())
	}
	if send() {
		return
	}
	x.receiver.Release(x.r.Context(), s, in.name(), receipts)
	for _, r := range receipts {
		x.jobs.settled(r, protocol.SettleItem{Verb: protocol.SettleRelease}, nil)
	}
}

// request converts the input to a request for leases that waits at most wait. The wait also ends when the broker begins
// to stop. A worker without a name is identified by its address.
func (in *receiveInput) request(x *exchange, wait time.Duration) *lease.Request {
	return &lease.Request{Queue: in.name(), Max: int(in.Max), Wait: max(0, wait), Visibility: time.Duration(in.Visibility),
		Holder: x.workerName(in.Consumer), Create: in.Create, Stop: x.leasing.Done(),
		Reserve: x.quota.DeliveryReserver(1)}
}

// leaseMessages leases messages and encodes them for the response. A broker that is stopping leases no more. The list
// is never nil, so that the JSON has [] instead of null.
func leaseMessages(x *exchange, s *session, request *lease.Request) (received, error) {
	if x.leasing.Err() != nil {
		return received{Messages: []withContent[leasedMessage]{}}, errDraining
	}
	messages, visibility, err := lease.Receive(x.r.Context(), &x.receiver, s, request, &receiveResponse{exchange: x, queue: request.Queue})
	if messages == nil {
		messages = []withContent[leasedMessage]{}
	}
	return received{Messages: messages, Visibility: visibility.Seconds()}, err
}
