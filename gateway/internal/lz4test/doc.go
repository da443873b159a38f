// Package lz4test compares the main module's LZ4 codec with pierrec/lz4, on which only this module may depend.
package lz4test
