package httpapi

import (
	"errors"
	"io"

	"github.com/millrace-mq/millrace/api/httplimit"
	"github.com/millrace-mq/millrace/client/recordjson"
	"github.com/millrace-mq/millrace/protocol"
)

// holdContent encodes key, value and headers of a message for a JSON response, and counts their memory against the
// budget until the response is written. The first message of a response may fail with NoRoom. Share.ReplyFull says
// whether another may follow.
func (x *exchange) holdContent(record *protocol.Record) (messageLines, error) {
	return x.holdContentWith(record, cloneValue)
}

// holdContentWith is holdContent with another way to keep a large value. It estimates the encoded size first, so that
// the budget is checked before the memory is allocated.
func (x *exchange) holdContentWith(record *protocol.Record, keep keepValue) (content messageLines, err error) {
	// text is the bytes that are encoded now. deferred is a large value, which is encoded only as it is written.
	text, deferred := len(record.Key)+len(record.Headers), 0
	if isLarge(record.Value) {
		deferred = len(record.Value)
	} else {
		text += len(record.Value)
		for _, c := range record.Value {
			// JSON writes a control character as an escape of up to six bytes.
			if c < ' ' {
				text += len(`u0000`)
			}
		}
	}
	if err := x.quota.HoldMessage(text + deferred); err != nil {
		return content, err
	}
	content.text = make([]byte, 0, text+64)
	content.appendRecord(record, keep, func(dst []byte, r protocol.Record) []byte { return recordjson.AppendContent(dst, &r) })
	return content, nil
}

// awaitListRoom waits for memory before a handler lists messages. The handler's client reads ahead, so it uses memory
// before holdContent can count it.
func (x *exchange) awaitListRoom() error {
	if x.quota.Holding() { // withRoom has waited
		return nil
	}
	return x.quota.AwaitRoom(x.r.Context(), httplimit.NoRoom(min(x.options.InflightBytes/8, 2*protocol.MaxDeliver)))
}

// withRoom adapts a handler that has no effect when it fails with NoRoom: it runs again when there is room.
func withRoom[In, Out any](serve func(*exchange, *In) (Out, error)) func(*exchange, *In) (Out, error) {
	return func(x *exchange, in *In) (Out, error) {
		for {
			out, err := serve(x, in)
			need, dropped := errors.AsType[httplimit.NoRoom](err)
			if !dropped {
				return out, err
			}
			var none Out
			if err := x.quota.AwaitRoom(x.r.Context(), need); err != nil {
				return none, err
			}
		}
	}
}

// transmit writes and flushes a part of a streamed response, of size bytes, with a deadline that suits the size. While
// the API stops, an event stream gets only a short deadline, so that a stalled client cannot delay the shutdown.
func (x *exchange) transmit(size int, write func(io.Writer) error) error {
	x.quota.AllowWrite(size)
	if x.stopping.Err() != nil && x.wantsEvents() {
		x.limitLastWrite()
	}
	return x.quota.Transmit(write)
}

// admitConnection counts the request's connection for its user, or with auth = off for its address. Until then the connection
// counts among the unauthenticated ones, which have a lower limit. If the user has too many connections or memory is
// short, the request is refused and the connection closed. An operator is admitted despite a lack of memory.
func (x *exchange) admitConnection() error {
	client := x.quota.Client
	if x.credential != nil {
		x.quota.Client.User = x.credential.identity.User
		client = httplimit.Client{User: x.quota.Client.User}
	}
	if err := x.quota.AdmitHeaders(); err != nil && !x.byOperator() {
		return err
	}
	if x.peer.admitted && x.peer.client == client {
		return nil
	}
	err := x.connections.Admit(x.peer.conn, client)
	lacksMemory := errors.Is(err, protocol.Throttled)
	if lacksMemory && x.byOperator() && x.connections.AdmitOperator(x.peer.conn, client) {
		err = nil
	}
	if err != nil {
		x.w.Header().Set("Connection", "close")
		return err
	}
	x.peer.admitted, x.peer.client = true, client
	return nil
}
