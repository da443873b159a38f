package session

import (
	"bytes"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/access"
)

func requestOf(op protocol.Opcode, key string, args interface{ AppendTo([]byte) []byte }) []byte {
	body := args.AppendTo([]byte(key))
	var h protocol.Header
	h.PutRequest(op, 0, 0, 1, 0, len(key), len(body)-len(key))
	return append(h[:], body...)
}

// The output has the length of the input, and differs only in the secrets.
func TestVeilMasksSecretsAcrossReadBoundaries(t *testing.T) {
	const secret = "S3CRET"
	frames := [][]byte{
		requestOf(protocol.OpHello, "", &protocol.Hello{MinVersion: 1, MaxVersion: 1, Client: "c"}),
		requestOf(protocol.OpAuth, "", &access.Auth{Mechanism: access.MechanismToken, Data: strings.Repeat(secret, 20)}),
		requestOf(protocol.OpTokenPut, "user", &access.TokenPut{ID: "id", Hash: secret + strings.Repeat("x", 26)}),
		requestOf(protocol.OpScramPut, "user", &access.ScramPut{Salt: secret, StoredKey: secret, ServerKey: secret}),
		requestOf(protocol.OpUserDefine, "user", &access.UserDefine{Keys: access.ScramPut{Salt: secret, StoredKey: secret, ServerKey: secret},
			User: access.UserPut{Salt: secret, StoredKey: secret, ServerKey: secret}}),
		requestOf(protocol.OpUserPut, "user", &access.UserPut{What: access.UserPassword, Iterations: 4096, Salt: secret + "0123456789", StoredKey: secret + strings.Repeat("x", 26), ServerKey: secret + strings.Repeat("y", 26)}),
		requestOf(protocol.OpTopicList, "", &protocol.TopicList{After: secret}),
	}
	all := bytes.Join(frames, nil)
	for cut := 1; cut <= len(all); cut++ {
		v, at := NewVeil(), 0
		var passed []byte
		for at < len(all) {
			n := min(cut, len(all)-at)
			passed = append(passed, v.Give(all[at:at+n])...)
			at += n
		}
		passed = append(passed, v.End()...)
		require.Len(t, passed, len(all), "cut %d", cut)
		require.Equal(t, 1, bytes.Count(passed, []byte(secret)), "the name of a topic is none; cut %d", cut)
		s := NewScanner(bytes.NewReader(passed))
		for _, f := range frames {
			p, err := s.Next()
			require.NoError(t, err)
			require.True(t, p.Frame)
			require.Equal(t, f[:protocol.HeaderSize], p.Bytes[:protocol.HeaderSize])
		}
	}
	for cut := range len(frames[1]) { // a connection that ends in the middle
		v := NewVeil()
		passed := append(v.Give(frames[1][:cut]), v.End()...)
		require.Len(t, passed, cut)
		require.NotContains(t, string(passed), secret)
	}
}

func FuzzVeil(f *testing.F) {
	f.Add(requestOf(protocol.OpAuth, "", &access.Auth{Mechanism: "TOKEN", Data: "secret"}), 7)
	f.Add([]byte("garbage, and more of it than a header has"), 3)
	f.Fuzz(func(t *testing.T, b []byte, cut int) {
		v, n := NewVeil(), 0
		for at, step := 0, max(1, cut); at < len(b); {
			next := at + min(step, len(b)-at)
			n += len(v.Give(b[at:next]))
			at = next
		}
		require.Equal(t, len(b), n+len(v.End()), "nothing is lost")
	})
}
