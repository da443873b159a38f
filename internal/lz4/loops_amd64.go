//go:build !purego

package lz4

// The runtime cannot preempt assembly, so one call for a block of several MiB could stall the garbage collector, and with
// it the whole process, for milliseconds. Each call therefore covers about stepBytes of uncompressed data, and is made
// by a Go function that is not inlined, at whose start the goroutine can be preempted.
const stepBytes = 64 << 10

// fastestDecode is the equivalent of decodeShort.
//
//go:noinline
func fastestDecode(src, dst []byte, s, d int) (int, int) {
	return decodeSSE2(src, dst[:min(len(dst), d+stepBytes)], s, d)
}

// fastestEncode is the equivalent of table.encodeMatches.
func fastestEncode(t *table, src, dst []byte) (done, d int) {
	for stop := 0; done >= stop; {
		stop = done + stepBytes
		done, d = encodeStep(t, src, dst, done, d, stop)
	}
	return done, d
}

//go:noinline
func encodeStep(t *table, src, dst []byte, done, d, stop int) (int, int) {
	return encodeSSE2(t, src, dst, done, d, stop)
}

// decodeSSE2 decodes sequences from src[s] to dst[d], and returns the positions of the first one that is invalid, is
// near an end, or has a length with more than one further byte. It may overwrite the rest of dst.
//
//go:noescape
func decodeSSE2(src, dst []byte, s, d int) (nextS, nextD int)

// encodeSSE2 continues table.encodeMatches from src[done] and dst[d]. It returns early after a sequence that ends at or
// beyond src[stop], and may be called again only in that case: a position in t that lies ahead of the search would be
// taken for one before src.
//
//go:noescape
func encodeSSE2(t *table, src, dst []byte, done, d, stop int) (nextDone, nextD int)
