package server

import (
	"math/rand/v2"

	"github.com/millrace-mq/millrace/broker/server/service"
	"github.com/millrace-mq/millrace/protocol"
)

// doProducerInit serves PRODUCER_INIT. A producer numbers its messages under an id, so that the partition can drop
// those that a retry repeats. A request without an id gets a random one, which needs nothing stored. A request with an
// id starts a new epoch of that producer in the handle's partition.
func doProducerInit(c *conn, r *request) (message, error) {
	var m protocol.ProducerInit
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	d, err := c.lookupHandle(r)
	if err != nil {
		return nil, err
	}
	reply := protocol.ProducerInitReply{ProducerID: m.ProducerID}
	if m.ProducerID == 0 {
		if m.Epoch != 0 {
			return nil, &protocol.Error{Code: protocol.BadRequest, Detail: "an epoch without a producer id"}
		}
		for reply.ProducerID == 0 {
			reply.ProducerID = rand.Uint64()
		}
		return &reply, nil
	}
	ctx, done := c.waitContext(r)
	defer done()
	if reply.Epoch, err = d.part.Producers().Init(ctx, m); err != nil {
		return nil, service.Interrupted(ctx, err)
	}
	return &reply, nil
}

// doProducerClose serves PRODUCER_CLOSE, which a producer sends when it has finished. The partition can then forget the
// sequence numbers that it kept to detect that producer's duplicates.
func doProducerClose(c *conn, r *request) (message, error) {
	var m protocol.ProducerClose
	if err := m.Decode(r.args); err != nil {
		return nil, err
	}
	d, err := c.lookupHandle(r)
	if err != nil {
		return nil, err
	}
	return nil, d.part.Producers().Close(m.ProducerID)
}
