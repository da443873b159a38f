// Package lz4 compares the main module's LZ4 codec, and its decoders for Kafka's batches, with pierrec/lz4 and
// klauspost/compress, on which only this module may depend.
package lz4
