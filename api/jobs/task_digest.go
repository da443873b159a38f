package jobs

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/base64"
	"strings"

	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/protocol"
)

const (
	resultHeader = "x-result-id"   // the result ID of a call of Django that waited for a commit
	digestHeader = "x-call-digest" // the digest of one that did not wait, if it has its own ID and a hook
)

// checkDigest refuses a job that is a call with other arguments, if the ID has a digest.
func (id decoded) checkDigest(ctx context.Context, cl *client.Client, topic string, at Task) error {
	if id.digest == "" {
		return nil
	}
	if at.Offset == protocol.NoStop {
		_, first, err := ReadDelayed(ctx, cl, topic, at.Partition, at.Ticket)
		if err != nil || first == nil || !id.matches(first.Value, first.Headers) {
			return cmp.Or(err, unknown(topic))
		}
		return nil
	}
	return ReadAt(ctx, cl, topic, at.Partition, []uint64{at.Offset}, func(_ int, r *client.Record) error {
		if r == nil || !id.matches(r.Value, r.Headers) {
			return unknown(topic)
		}
		return nil
	})
}

// matches reports whether a message has the ID's digest. The headers count too, because Django makes the ID before a
// hook can change the value.
func (id decoded) matches(value []byte, headers protocol.Headers) bool {
	sum := sha256.Sum256(value)
	resultID, _ := headers.Get(resultHeader)
	digest, _ := headers.Get(digestHeader)
	return string(digest) == id.digest ||
		strings.HasPrefix(base64.URLEncoding.EncodeToString(sum[:]), id.digest) ||
		strings.HasSuffix(string(resultID), "."+id.digest)
}
