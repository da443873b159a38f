package cronstate

import (
	"encoding/hex"
	"fmt"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/protocol/cronwire"
)

// After any changes, the chunks and the rest restore the table, and the restored table continues the same chunks.
func TestChunksRestoreTheTable(t *testing.T) {
	r, rng := newRig(t), rand.New(rand.NewPCG(2, 3))
	var chunks [][]byte
	rewrites := 0
	for round := range 300 {
		for range rng.IntN(12) {
			name := fmt.Sprint(rng.IntN(60))
			switch known := r.Version(name) != 0; {
			case known && rng.IntN(2) == 0:
				r.apply(r.Delete(name))
			case known && rng.IntN(3) == 0:
				r.apply(r.Pause(name, rng.IntN(2) == 0, r.now))
			default:
				r.put(cronwire.Spec{Name: name, Expression: fmt.Sprint(rng.IntN(60), " * * * *")})
			}
		}
		r.now += int64(3 * time.Minute)
		if rng.IntN(3) == 0 {
			_, last := r.pending()
			r.Published(0, last)
		}
		r.fire()

		if r.ChunksAreStale() {
			r.ForgetChunks()
			chunks = nil
			rewrites++
		}
		for chunk, ok := r.CutChunk(nil, 500, 2000); ok; chunk, ok = r.CutChunk(nil, 500, 2000) {
			chunks = append(chunks, chunk)
		}
		want, rest := r.AppendSnapshot(nil), r.AppendRest(nil)
		require.Less(t, len(rest), 520)
		wantPending, _ := r.pending()

		restored := &rig{t: t, now: r.now, index: r.index}
		loader := restored.NewLoader()
		for _, chunk := range chunks {
			require.NoError(t, loader.LoadChunk(chunk))
		}
		require.NoError(t, loader.LoadRest(rest))
		require.Equal(t, want, restored.AppendSnapshot(nil), "round %d", round)
		pending, _ := restored.pending()
		require.Equal(t, wantPending, pending)
		if rng.IntN(3) == 0 {
			r = restored
		}
	}
	require.NotZero(t, rewrites)
}

func TestChunkFormat(t *testing.T) {
	const (
		ticket  = "800663f8eaa53a01"
		lastS   = "000173"
		removeS = "0100" + "0000000000000000" + "000173" + "0000" + "0000" + "0000" + "000000" + "0000" + "000000"
	)
	decode := func(text string) []byte {
		b, err := hex.DecodeString(text)
		require.NoError(t, err)
		return b
	}
	chunk := decode(storedSnapshot)[8+4:]
	r := newRig(t)
	loader := r.NewLoader()
	require.NoError(t, loader.LoadChunk(chunk))
	require.NoError(t, loader.LoadRest(decode(ticket+lastS)))
	require.Equal(t, decode(storedSnapshot), r.AppendSnapshot(nil))
	r.apply(r.Delete("s"))
	require.Equal(t, ticket+lastS+removeS, hex.EncodeToString(r.AppendRest(nil)))
	require.Error(t, r.NewLoader().LoadChunk(chunk[:len(chunk)-1]))
}
