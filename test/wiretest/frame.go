package wiretest

import (
	"slices"
	"testing"

	"github.com/millrace-mq/millrace/protocol"
)

// Sealed is a batch of n records with a key and a value of size bytes.
func Sealed(t testing.TB, n, size int) protocol.Frame {
	t.Helper()
	var b protocol.Batch
	v := make([]byte, size)
	for i := range v {
		v[i] = byte(i * 7)
	}
	for range n {
		if err := b.Add([]byte("k"), v, nil); err != nil {
			t.Fatal(err)
		}
	}
	return b.Seal()
}

// Head builds a header from its raw fields.
func Head(magic byte, key, payload, count uint32) []byte {
	h := protocol.Header{magic}
	h.SetSizes(key, payload)
	h.SetRecordCount(count)
	return h[:]
}

// Frame makes a sealed DATA frame whose body and recordCount need not agree.
func Frame(p protocol.Prelude, key string, body []byte, count uint32) []byte {
	rest := append(append(p.AppendTo(nil), body...), make([]byte, protocol.TailSize)...)
	f := slices.Concat(Head(byte(protocol.MagicData), uint32(len(key)), uint32(len(rest)), count), []byte(key), rest)
	protocol.Frame(f).Seal()
	return f
}

// Changed returns a copy of the frame f in which the byte at the position at is v. With seal, the checksum is
// recomputed, so that a test gets past the checksum to the code that validates that byte.
func Changed(f []byte, at int, v byte, seal bool) []byte {
	c := slices.Clone(f)
	c[at] = v
	if seal {
		protocol.Frame(c).Seal()
	}
	return c
}

// Fit turns arbitrary bytes into a run of frames with valid checksums that end where the run ends, so that a fuzz
// test reaches the code after the checksum verification.
func Fit(b []byte) []byte {
	b = slices.Clone(b)
	for pos := 0; len(b)-pos >= protocol.MinFrame; {
		f := b[pos:]
		h := protocol.HeaderOf(f)
		f[0] = byte(protocol.MagicData)
		left := uint64(len(f) - protocol.HeaderSize)
		if h.FrameSize() > uint64(len(f)) || h.PayloadSize() < protocol.PreludeSize+protocol.TailSize {
			key := min(uint64(h.KeySize()), left-protocol.PreludeSize-protocol.TailSize)
			h.SetSizes(uint32(key), uint32(left-key))
		}
		f = f[:h.FrameSize()]
		protocol.Frame(f).Seal()
		pos += len(f)
	}
	return b
}
