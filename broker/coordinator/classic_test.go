package coordinator

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker"
	"github.com/millrace-mq/millrace/internal/message/groupcall"
	"github.com/millrace-mq/millrace/storage/vfs"
)

func TestMemoryOfAllClassicGroupsIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, err := broker.Open(broker.Options{FS: vfs.NewMem(), Now: func() int64 { return time.Now().UnixNano() }})
		require.NoError(t, err)
		w := &world{b, New(b, nil)}
		defer func() { require.NoError(t, w.close()) }()
		ask := func(verb groupcall.Verb, group string) groupcall.Outcome {
			r, err := w.execute(t.Context(), group, &groupcall.Request{Verb: verb, Caller: groupcall.Caller{Member: 1}, Shares: map[uint64]groupcall.Share{1: {}},
				Joining: &groupcall.Joining{Session: time.Minute, Protocols: []groupcall.Protocol{{Name: "own"}}}}, nil)
			require.NoError(t, err)
			return r.Outcome
		}
		w.classicBytes.Store(maxClassicBytes)
		require.NotEqual(t, groupcall.Full, ask(groupcall.Join, "last"))
		require.Equal(t, groupcall.Full, ask(groupcall.Join, "next"))
		require.Equal(t, groupcall.Full, ask(groupcall.Sync, "last"))
		require.Equal(t, groupcall.OK, ask(groupcall.Remove, "last"))
		require.EqualValues(t, maxClassicBytes, w.classicBytes.Load())
	})
}
