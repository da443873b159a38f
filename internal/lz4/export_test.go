package lz4

// DecodeUpToInGo is DecodeUpTo without assembly.
func DecodeUpToInGo(src, dst []byte) (int, error) { return decodeWith(decodeShort, src, dst) }

// EncodeInGo is Encode without assembly.
func EncodeInGo(src, dst []byte) (int, error) { return encodeWith((*table).encodeMatches, src, dst) }
