package flowstate

import (
	"github.com/cespare/xxhash/v2"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/flow"
	"github.com/millrace-mq/millrace/protocol/jobwire"
	"github.com/millrace-mq/millrace/protocol/txn"
)

// Fingerprint identifies a step and its redriven copies. It is stored, so it may not change. It leaves out the counter of
// redrives, and flow.HeaderOrigin, for which a copy may have no room.
func Fingerprint(r *protocol.Record) uint64 {
	var digest xxhash.Digest
	digest.Reset()
	headers, _ := jobwire.CutRedriven(r.Headers)
	for name, _, rest, ok := headers.Next(); ok; name, _, rest, ok = headers.Next() {
		if string(name) != flow.HeaderOrigin {
			_, _ = digest.Write(headers[:len(headers)-len(rest)]) // it cannot fail
		}
		headers = rest
	}
	var hashes [24]byte
	return xxhash.Sum64(txn.AppendU64(hashes[:0], xxhash.Sum64(r.Key), xxhash.Sum64(r.Value), digest.Sum64()))
}
