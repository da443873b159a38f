package workload

import (
	"context"
	"crypto/tls"
	"errors"
	"math/rand/v2"
	"net"
	"time"

	"github.com/millrace-mq/millrace/api/native"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/test/sim/model"
)

// uncommittedReader names the reader of open and aborted messages. The Go client has no option for that, so it uses the
// connections of the gateway.
const uncommittedReader = "uncommitted-reader"

// scanUncommitted reads a partition from its start for a moment.
func (w *transactions) scanUncommitted(ctx context.Context, rng *rand.Rand) {
	ctx, cancel := context.WithTimeout(ctx, 500*time.Millisecond)
	defer cancel()
	t := OneOf(rng, w.topics...)
	partition := rng.Uint32N(t.partitions())
	reading := w.newReading(&model.TxnReading{Reader: uncommittedReader, Topic: t.name, Uncommitted: true, FromStart: true})
	conn, err := w.connectNative(ctx, OneOf(rng, w.Addrs...))
	if err == nil {
		defer conn.Close()
		err = w.readUncommitted(ctx, conn, reading, partition)
	}
	w.Note(uncommittedReader, "has read %d messages of %s/%d, error %v", len(reading.Reads), t.name, partition, err)
	overtaken := errors.Is(err, protocol.OffsetOutOfRange) && t.name == balancesTopic
	w.Require(ctx.Err() != nil || overtaken || !w.Conditions().Calm(w.Now()), "read/error", "%s gave up: %v", uncommittedReader, err)
}

func (w *transactions) connectNative(ctx context.Context, addr string) (*native.Conn, error) {
	host, _, err := net.SplitHostPort(addr)
	if err != nil {
		return nil, err
	}
	conn, err := w.Dial(ctx, "tcp", addr)
	if err != nil {
		return nil, err
	}
	if w.TLS != nil {
		config := w.TLS.Clone()
		config.ServerName = host
		conn = tls.Client(conn, config)
	}
	return native.Connect(ctx, conn, uncommittedReader)
}

// readUncommitted records what a subscription delivers until ctx or an error ends it.
func (w *transactions) readUncommitted(ctx context.Context, conn *native.Conn, reading *model.TxnReading, partition uint32) error {
	p, err := conn.Open(ctx, reading.Topic, partition)
	if err != nil {
		return err
	}
	const credit = 64 << 20 // more than a partition holds
	inbox := native.NewInbox()
	if _, _, err := p.Subscribe(ctx, inbox, protocol.Subscribe{Flags: txn.SubscribeUncommitted, From: protocol.Start, Credit: credit}); err != nil {
		return err
	}
	recordFrame := func(f protocol.Frame) (more bool, err error) {
		records := protocol.Records(f)
		for records.Next() {
			w.Reach("read at the uncommitted level")
			w.record(reading, &client.Record{Partition: partition, Record: records.Record})
		}
		return true, records.Err()
	}
	for {
		deliveries, err := inbox.Wait(ctx, nil, nil)
		if err != nil {
			return err
		}
		for _, d := range deliveries {
			if d.Err != nil {
				return d.Err
			}
			if err := d.EachFrame(recordFrame); err != nil {
				return err
			}
		}
	}
}
