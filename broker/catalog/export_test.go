package catalog

import "github.com/millrace-mq/millrace/storage/vfs"

// Bury deletes a topic's directory: it renames it durably to gone, and then removes it. left is the error for which
// files remain there; Interrupted identifies them at the next start.
//
// Durability: the deletion is durable if err is nil.
func Bury(disk vfs.FS, dir string) (gone string, left, err error) {
	if gone, err = Unlist(disk, dir); err != nil {
		return gone, nil, err
	}
	return gone, disk.RemoveAll(gone), nil
}
