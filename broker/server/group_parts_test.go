package server

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
)

func TestGroupPartsOfAllConnectionsAreBounded(t *testing.T) {
	s := new(Server)
	first, second := &conn{server: s}, &conn{server: s}
	first.groupParts.joinBytes = maxGroupPartsBytes
	require.NoError(t, first.chargeGroupParts())
	require.NoError(t, second.chargeGroupParts(), "a request of one frame needs no room")
	second.groupParts.request = []byte("{")
	require.ErrorIs(t, second.chargeGroupParts(), protocol.Throttled)
	first.leaveGroups()
	require.Zero(t, s.groupPartsBytes.Load())
}
