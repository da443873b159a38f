package server_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/test/testenv"
)

func TestRedriveRunAloneMayAddressASubscription(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		b := testenv.Start(t)
		p := connect(t, b)
		p.create("t")
		p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		handle := p.open("t", 0).Handle
		send := func(flags uint32, prelude protocol.Prelude) protocol.Code {
			r := run(protocol.LevelDurable, handle, 1, attributed(prelude, "x"))
			protocol.HeaderOf(r).SetRunFlags(flags)
			p.write(r)
			if _, refused := p.ack(handle); refused != nil {
				return refused.Code
			}
			return protocol.OK
		}
		to := func(generation uint32, p protocol.Prelude) protocol.Prelude {
			p.RedriveTo(generation)
			return p
		}
		require.Equal(t, protocol.Denied, send(0, to(1, protocol.Prelude{})))
		require.Equal(t, protocol.BadRequest, send(protocol.RunRedrive, protocol.Prelude{}))
		require.Equal(t, protocol.BadRequest, send(protocol.RunRedrive, protocol.Prelude{Flags: protocol.FlagTicket, Ticket: 1}))
		require.Equal(t, protocol.BadRequest, send(protocol.RunRedrive, to(1, protocol.Prelude{Flags: protocol.FlagDeliverAt, DeliverAt: 1})))
		require.Equal(t, protocol.UnknownSubscription, send(protocol.RunRedrive, to(2, protocol.Prelude{})))
		for range 2 { // a retry is recognized after a crash
			require.Equal(t, protocol.OK, send(protocol.RunRedrive, to(1, protocol.Prelude{Flags: protocol.FlagProducer, ProducerID: 7})))
			b.Restart(false)
			p = connect(t, b)
			handle = p.open("t", 0).Handle
		}
		require.EqualValues(t, 1, p.counts("t", "q").Accepted)
	})
}

// A run with IDs takes another path, which would store a message that no subscription delivers.
func TestRedriveRunCannotHaveIDs(t *testing.T) {
	testenv.Run(t, func(t *testing.T) {
		p := connect(t, testenv.Start(t))
		p.create("t")
		p.must(p.call(protocol.OpSubscriptionCreate, 0, 0, "t", &protocol.SubscriptionSpec{Name: "q"}))
		handle := p.open("t", 0).Handle
		var batch protocol.Batch
		batch.Prelude.MarkIDs(0)
		batch.Prelude.RedriveTo(2)
		headers, err := protocol.Headers(nil).Append(protocol.IDHeader, []byte("id"))
		require.NoError(t, err)
		require.NoError(t, batch.Add(nil, []byte("x"), headers))
		r := run(protocol.LevelDurable, handle, 1, batch.Seal())
		protocol.HeaderOf(r).SetRunFlags(protocol.RunRedrive)
		p.write(r)
		_, refused := p.ack(handle)
		require.NotNil(t, refused)
		require.Equal(t, protocol.BadRequest, refused.Code)
		require.Zero(t, p.counts("t", "q").Accepted)
	})
}
