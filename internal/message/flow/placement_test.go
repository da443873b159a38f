package flow

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/message/txn"
	"github.com/millrace-mq/millrace/protocol"
)

func TestPlacementRefusesStepsThatItCannotRead(t *testing.T) {
	p := Placement{Home: txn.Target{Topic: "t"}, Key: []byte("k"), Lane: protocol.LaneNormal}
	var b txn.Builder
	require.NoError(t, b.Add(p.Home, protocol.Prelude{}, nil, []byte("step"), nil))
	shares := b.Shares()
	shares[0].Frames[protocol.HeaderSize] |= 3 << 4 // an application's codec
	_, err := p.Apply(shares, &Ending{Kind: KindThen})
	require.ErrorContains(t, err, "plain messages")
}
