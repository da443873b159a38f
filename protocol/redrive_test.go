package protocol_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func markedFrame(t *testing.T, mark func(*protocol.Prelude)) protocol.Frame {
	var b protocol.Batch
	mark(&b.Prelude)
	require.NoError(t, b.Add([]byte("key"), []byte("value"), nil))
	return b.Seal()
}

// Logs store this ticket. The xxh64 of "a" is 0xd24ec4f1a98c6e5b.
func TestTheTicketOfARedriveForAllIsStable(t *testing.T) {
	stored := protocol.Prelude{Flags: protocol.FlagTicket, Ticket: 1<<60 | 0xd24ec4f1a98c6e5b>>5}
	require.Equal(t, protocol.MarkAllAndName, stored.RedriveMark())
	require.True(t, stored.Names("a"))
	require.False(t, stored.Names("b"))
}

// A run for all queues needs fewer rights, so it must not hide a frame from any.
func TestEachKindOfRedriveRunTakesOnlyItsOwnMarks(t *testing.T) {
	forAll := markedFrame(t, func(p *protocol.Prelude) { p.RedriveFor("q") })
	byName := markedFrame(t, func(p *protocol.Prelude) { p.RedriveOnlyFor("q") })
	byGeneration := markedFrame(t, func(p *protocol.Prelude) { p.RedriveTo(7) })
	for _, only := range []protocol.Frame{byName, byGeneration} {
		_, err := protocol.CheckRedriveRun(only, protocol.DefaultMessageBytes)
		require.NoError(t, err)
		_, err = protocol.CheckRedriveAllRun(append(append([]byte{}, forAll...), only...), protocol.DefaultMessageBytes)
		require.ErrorIs(t, err, protocol.BadRequest)
	}
	_, err := protocol.CheckRedriveAllRun(forAll, protocol.DefaultMessageBytes)
	require.NoError(t, err)
	_, err = protocol.CheckRedriveRun(forAll, protocol.DefaultMessageBytes)
	require.ErrorIs(t, err, protocol.BadRequest)

	stored := byGeneration.Prelude()
	byName.SetTicket(stored.Ticket)
	require.Equal(t, byGeneration, byName)

	require.False(t, stored.HiddenFromReaders())
	stored.HideFromReaders()
	generation, addressed := stored.RedrivenTo()
	require.True(t, addressed && stored.HiddenFromReaders())
	require.EqualValues(t, 7, generation)
}
