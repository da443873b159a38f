//go:build !linux

package storage

import "github.com/millrace-mq/millrace/storage/vfs"

// dataEnd returns size: holes are looked up only on Linux.
func dataEnd(_ vfs.File, size int64) int64 { return size }
