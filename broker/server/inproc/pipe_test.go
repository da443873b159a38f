package inproc

import (
	"bytes"
	"errors"
	"io"
	"math/rand/v2"
	"net"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/internal/concurrent"
)

func TestEveryKindOfWriteArrivesInOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := newPipe()
		want := make([]byte, 4<<20)
		_, _ = rand.NewChaCha8([32]byte{1}).Read(want) // it cannot fail
		failed := make(chan error, 1)
		go func() {
			defer near.Close()
			failed <- writeInPieces(near, want, rand.New(rand.NewPCG(1, 2)))
		}()
		var got []byte
		rng, buffer := rand.New(rand.NewPCG(3, 4)), make([]byte, 3*PipeBuffer)
		for {
			n, err := far.Read(buffer[:1+rng.IntN(len(buffer))])
			if err == io.EOF {
				break
			}
			require.NoError(t, err)
			got = append(got, buffer[:n]...)
		}
		require.NoError(t, <-failed)
		require.True(t, bytes.Equal(want, got))
	})
}

func writeInPieces(p *Pipe, rest []byte, rng *rand.Rand) (err error) {
	for len(rest) > 0 && err == nil {
		piece := rest[:min(len(rest), rng.IntN(2*PipeBuffer))]
		rest = rest[len(piece):]
		switch rng.IntN(3) {
		case 0:
			_, err = p.Write(piece)
		case 1:
			cut := rng.IntN(len(piece) + 1)
			_, err = p.WriteBuffers(&net.Buffers{piece[:cut], piece[cut:]})
		default:
			_, err = p.WriteFrom(len(piece), func(b []byte, at int) error {
				copy(b, piece[at:])
				return nil
			})
		}
	}
	return err
}

func TestAReaderThatWaitsOnlyForNotifyGetsEveryWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := newPipe()
		want := make([]byte, 1<<20)
		_, _ = rand.NewChaCha8([32]byte{1}).Read(want) // it cannot fail
		failed, ready := make(chan error, 1), make(chan struct{}, 1)
		go func() {
			defer near.Close()
			failed <- writeInPieces(near, want, rand.New(rand.NewPCG(1, 2)))
		}()
		far.Notify(func() { concurrent.Wake(ready) })
		var got []byte
		buffer := make([]byte, PipeBuffer/3)
		for range ready {
			n, err := far.ReadNow(buffer)
			if err == io.EOF {
				break
			}
			require.NoError(t, err)
			got = append(got, buffer[:n]...)
		}
		require.NoError(t, <-failed)
		require.True(t, bytes.Equal(want, got))
	})
}

func TestAFailedFillGivesTheReaderNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := newPipe()
		errDisk, result := errors.New("the disk failed"), make(chan error, 1)
		go func() {
			defer near.Close()
			_, err := near.WriteFrom(10, func([]byte, int) error { return errDisk })
			result <- err
		}()
		got, err := io.ReadAll(far)
		require.NoError(t, err)
		require.Empty(t, got)
		require.ErrorIs(t, <-result, errDisk)
	})
}

// The writer releases what fill reads as soon as WriteFrom returns.
func TestWriteFromOutlastsAFillRacingWithClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		near, far := newPipe()
		disk, result := make(chan struct{}), make(chan error, 1)
		go func() {
			_, err := near.WriteFrom(10, func([]byte, int) error {
				<-disk
				return nil
			})
			result <- err
		}()
		go func() { _, _ = far.Read(make([]byte, 4)) }() // only its call of fill matters
		synctest.Wait()
		require.NoError(t, near.Close())
		synctest.Wait()
		require.Empty(t, result)
		close(disk)
		require.ErrorIs(t, <-result, io.ErrClosedPipe)
	})
}
