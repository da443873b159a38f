package txnindex

import (
	"slices"

	"github.com/millrace-mq/millrace/broker/partition/checkpoint"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// MayHaveOpenTransactions checks a log that no broker has open, such as one in a backup, and is false if it certainly
// has no open transaction. That is so if its newest readable checkpoint has no section for transactions, and no
// TXN_BEGIN record follows. dir is the log's path on disk. It changes nothing.
func MayHaveOpenTransactions(disk vfs.FS, dir string, log *storage.Log) (found bool, err error) {
	files := vfs.Folder(disk, dir)
	indexes, err := checkpointfile.List(files)
	if err != nil {
		return false, err
	}
	var from uint64
	for _, index := range indexes {
		body, err := checkpointfile.Load(files, dir, checkpointfile.Name(index))
		if err != nil { // a broker does not use it either
			continue
		}
		c, err := checkpoint.Read(body)
		if err != nil {
			continue
		}
		if slices.ContainsFunc(c.Sections, func(s checkpoint.StoredSection) bool { return s.Tag == sectionTag }) {
			return true, nil
		}
		from = index
		break
	}
	err = log.Replay(from, func(f protocol.Frame) error {
		found = found || f.Opcode() == protocol.ControlTxnBegin
		return nil
	})
	return found, err
}
