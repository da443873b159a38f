package protocol_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	. "github.com/millrace-mq/millrace/protocol"
)

func TestAddressesAreReadAsTheyAreWritten(t *testing.T) {
	for _, a := range []Address{{Topic: "orders"}, {Topic: "a.b_c-D", Partition: 1023, Offset: 1<<64 - 1}, {Topic: "_internal", Partition: 3, Offset: 17}} {
		got, err := ParseAddress(a.String())
		require.NoError(t, err)
		require.Equal(t, a, got)
		ticket := Ticket{Topic: a.Topic, Partition: a.Partition, Index: max(a.Offset, 1)}
		back, err := ParseTicket(ticket.String())
		require.NoError(t, err)
		require.Equal(t, ticket, back)
	}
	require.Equal(t, "orders/0@1742", Address{Topic: "orders", Offset: 1742}.String())
	require.Equal(t, "orders/0#17", Ticket{Topic: "orders", Index: 17}.String())
}

func TestBadAddressesAreRefusedWithTheGrammar(t *testing.T) {
	for s, code := range map[string]Code{
		"": BadRequest, "orders": BadRequest, "orders/0": BadRequest, "orders@1": BadRequest,
		"orders/@1": BadRequest, "orders/x@1": BadRequest, "orders/-1@1": BadRequest, "orders/0@": BadRequest,
		"orders/0@-1": BadRequest, "orders/0@1@2": BadRequest, "orders/0@18446744073709551616": BadRequest,
		"orders/0@1 ": BadRequest, "orders/0#1": BadRequest, "orders/4294967296@1": BadRequest,
		"/0@1": BadName, "a b/0@1": BadName, "../0@1": BadName, "orders/1024@1": UnknownPartition,
	} {
		_, err := ParseAddress(s)
		require.ErrorIs(t, err, code, "%q", s)
		if code == BadRequest {
			require.ErrorContains(t, err, "write topic/partition@offset", "%q", s)
		}
	}
	for _, s := range []string{"orders/0@1", "orders/0#0", "orders/0#", "orders#1", "orders/0#1#2"} {
		_, err := ParseTicket(s)
		require.ErrorIs(t, err, BadRequest, "%q", s)
		require.ErrorContains(t, err, "write topic/partition#index", "%q", s)
	}
}

// FuzzParseAddress: what is read can be written and read again, and names a topic that can be.
func FuzzParseAddress(f *testing.F) {
	for _, s := range []string{"orders/0@1742", "orders/0#17", "a/1023#1", "/0@1", "a/0@@1", "a/00@01"} {
		f.Add(s)
	}
	f.Fuzz(func(t *testing.T, s string) {
		if a, err := ParseAddress(s); err == nil {
			require.NoError(t, ValidTopic(a.Topic))
			again, err := ParseAddress(a.String())
			require.NoError(t, err)
			require.Equal(t, a, again)
		}
		if ticket, err := ParseTicket(s); err == nil {
			require.NotZero(t, ticket.Index)
			again, err := ParseTicket(ticket.String())
			require.NoError(t, err)
			require.Equal(t, ticket, again)
		}
	})
}
