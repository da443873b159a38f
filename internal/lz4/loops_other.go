//go:build !amd64 || purego

package lz4

func fastestDecode(src, dst []byte, s, d int) (int, int) { return decodeShort(src, dst, s, d) }

func fastestEncode(t *table, src, dst []byte) (done, d int) { return t.encodeMatches(src, dst) }
