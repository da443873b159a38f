package commits

import (
	"encoding/binary"
	"maps"
	"slices"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/kafkawire"
)

// A Kafka client can attach a text to a commit. An OFFSET_METADATA record holds the whole commit, so that a crash cannot
// separate the text from its offset. The usual OFFSET record follows, for everything that reads only those. The text
// lasts until the next OFFSET_METADATA record of the group, a seek, or a change of its offset.

// maxMetadataBytes bounds the metadata of all groups in a partition, which every checkpoint holds.
const maxMetadataBytes = 4 << 20

// metadataRecord is the body of an OFFSET_METADATA record. The checkpoint section is a sequence of them.
//
//	group str | offset u64 | epoch u32 | text str
type metadataRecord struct {
	protocol.GroupOffset
	text string
}

func (r metadataRecord) appendTo(dst []byte) []byte {
	dst = binary.BigEndian.AppendUint64(protocol.AppendStr(dst, r.Group), r.Offset)
	return protocol.AppendStr(binary.BigEndian.AppendUint32(dst, r.Epoch), r.text)
}

func readMetadataRecord(f *protocol.Fields) metadataRecord {
	return metadataRecord{protocol.GroupOffset{Group: f.Str(), Offset: f.U64(), Epoch: f.U32()}, f.Str()}
}

// metadataTable has the groups whose last commit has metadata. It is guarded by Commits.mu.
type metadataTable struct {
	byGroup map[string]metadataRecord
	bytes   int
}

// set replaces the metadata of a group, or removes it if the text is empty.
func (t *metadataTable) set(r metadataRecord) {
	t.bytes += len(r.text) - len(t.byGroup[r.Group].text)
	if r.text == "" {
		delete(t.byGroup, r.Group)
		return
	}
	if t.byGroup == nil {
		t.byGroup = make(map[string]metadataRecord)
	}
	t.byGroup[r.Group] = r
}

// moved is called when a group's position changes to the offset to. Metadata describes the commit that it came with, so
// it is dropped unless it belongs to that offset.
func (t *metadataTable) moved(group string, to uint64) {
	if r, ok := t.byGroup[group]; ok && r.Offset != to {
		r.text = ""
		t.set(r)
	}
}

// admit refuses the metadata of a commit if it is too long, or if all groups together would exceed maxMetadataBytes. A
// text that does not increase the total always passes that second limit. Commits that are still waiting for their
// append are not counted.
func (t *metadataTable) admit(group, text string) error {
	if n := len(text); n > kafkawire.MaxMetadata {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "metadata of a commit", Actual: uint64(n), Limit: kafkawire.MaxMetadata, Setting: "commit_metadata"}
	}
	if n := t.bytes + len(text) - len(t.byGroup[group].text); n > max(t.bytes, maxMetadataBytes) {
		return &protocol.Error{Code: protocol.TooLarge, Detail: "metadata of the partition's commits", Actual: uint64(n), Limit: maxMetadataBytes, Setting: "commit_metadata"}
	}
	return nil
}

func (p *commitPosition) record() metadataRecord {
	return metadataRecord{protocol.GroupOffset{Group: p.entry.Group(), Offset: p.offset, Epoch: p.epoch}, p.metadata}
}

// appendMetadata adds an OFFSET_METADATA record to c.out for each commit of the batch being sent that has a metadata
// text, or that must clear the group's earlier text. Commits with keepsPending are skipped, because appendKeyed has
// already written theirs. The caller holds mu.
func (c *Commits) appendMetadata() {
	for i := range c.sent.positions {
		if at := &c.sent.positions[i]; at.needsWrite() && !at.keepsPending && (at.metadata != "" || c.metadata.byGroup[at.entry.Group()].text != "") {
			c.body = at.record().appendTo(c.body[:0])
			c.out = protocol.AppendControl(c.out, protocol.ControlOffsetMetadata, nil, c.body)
		}
	}
}

// replayMetadata applies an OFFSET_METADATA record during recovery. The record holds the whole commit, so it sets the
// group's offset as well as its text. Outside a restore the table is already up to date, and the record is only
// validated.
func (c *Commits) replayMetadata(record protocol.Frame) error {
	f := protocol.FieldsOf(record.Body())
	r := readMetadataRecord(&f)
	if err := f.Done("OFFSET_METADATA record"); err != nil || !c.restoring {
		return err
	}
	c.replayOffset(r.GroupOffset, record.Key())
	c.metadata.set(r)
	return nil
}

// SaveMetadata appends the checkpoint section with the text that each group attached to its last commit. Like Snapshot,
// it may include commits after the checkpoint's index.
func (c *Groups) SaveMetadata(dst []byte) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, group := range slices.Sorted(maps.Keys(c.metadata.byGroup)) {
		dst = c.metadata.byGroup[group].appendTo(dst)
	}
	return dst
}

// RestoreMetadata loads the texts that groups attached to their last commits from the section that SaveMetadata wrote.
// A rebuild of the queues reads the checkpoint too, but the table is then up to date, and is left alone.
func (c *Groups) RestoreMetadata(b []byte) error {
	f := protocol.FieldsOf(b)
	for f.More() {
		r := readMetadataRecord(&f)
		if c.restoring {
			c.metadata.set(r)
		}
	}
	return f.Done("metadata of commits")
}

// StartCommitWithMetadata is StartCommit of any offset with a text, for a Kafka client.
func (c *Groups) StartCommitWithMetadata(g protocol.GroupOffset, metadata string, to Committer, item int) {
	c.noteKafkaCommit(g.Group)
	c.startCommit(g, metadata, AnyOffset, to, item)
}

// CommittedWithMetadata returns a group's position, or offset.None, and the text that was committed with it.
func (c *Groups) CommittedWithMetadata(group string) (at uint64, metadata string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at = c.State(group).Committed
	if r := c.metadata.byGroup[group]; r.Offset == at {
		metadata = r.text
	}
	return at, metadata
}
