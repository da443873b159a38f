//go:build !skiplong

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
	require.Equal(t, maxGroupPartsBytes, s.groupPartsBytes.Room("", maxGroupPartsBytes))
}

func TestGroupPartsOfOneUserLeaveRoomForOthers(t *testing.T) {
	s := new(Server)
	hold := func(user string, bytes int) error {
		return (&conn{server: s, groupParts: groupParts{user: user, joinBytes: bytes}}).chargeGroupParts()
	}
	require.NoError(t, hold("large", maxGroupPartsBytes/2))
	require.ErrorIs(t, hold("large", 1), protocol.Throttled)
	require.NoError(t, hold("other", maxGroupPartsBytes/4))
}
