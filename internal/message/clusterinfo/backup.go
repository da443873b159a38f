package clusterinfo

import (
	"context"
	"encoding/binary"

	"github.com/millrace-mq/millrace/protocol"
)

// BackupSource is the part of Admin that serves backups.
type BackupSource interface {
	// BeginBackup makes the leaders of all partitions hold their files as of one moment.
	BeginBackup(ctx context.Context, m *BackupRequest) (*Backup, error)
	// ReadBackup reads a file that a node holds, or renews or ends the hold on all nodes.
	ReadBackup(ctx context.Context, m *BackupRead) (*BackupData, error)
}

// BackupRequest is the payload of CLUSTER_BACKUP.
//
//	users u8 | count u32 | count × ( topic str )
type BackupRequest struct {
	Users  bool
	Topics []string // empty = all
}

// AppendTo appends the message to dst.
func (m *BackupRequest) AppendTo(dst []byte) []byte {
	dst = append(dst, 0)
	if m.Users {
		dst[len(dst)-1] = 1
	}
	dst = binary.BigEndian.AppendUint32(dst, uint32(len(m.Topics)))
	for _, topic := range m.Topics {
		dst = protocol.AppendStr(dst, topic)
	}
	return dst
}

// Decode reads the message from src.
func (m *BackupRequest) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = BackupRequest{Users: c.U8() != 0}
	for range protocol.Room(&m.Topics, c.Count(protocol.MaxListItems, 2)) {
		m.Topics = append(m.Topics, c.Str())
	}
	return c.Done("CLUSTER_BACKUP")
}

// Backup is the reply to CLUSTER_BACKUP.
//
//	backup u64 | cluster u64 | cut u64 | count u32 | count × ( node u64 )
type Backup struct {
	ID      uint64
	Cluster uint64
	Cut     uint64   // ns since 1970, by the clock of the node that answered
	Nodes   []uint64 // that hold files
}

// AppendTo appends the message to dst.
func (m *Backup) AppendTo(dst []byte) []byte {
	be := binary.BigEndian
	dst = be.AppendUint32(be.AppendUint64(be.AppendUint64(be.AppendUint64(dst, m.ID), m.Cluster), m.Cut), uint32(len(m.Nodes)))
	for _, node := range m.Nodes {
		dst = be.AppendUint64(dst, node)
	}
	return dst
}

// Decode reads the message from src.
func (m *Backup) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = Backup{ID: c.U64(), Cluster: c.U64(), Cut: c.U64()}
	for range c.Count(protocol.MaxListItems, 8) {
		m.Nodes = append(m.Nodes, c.U64())
	}
	return c.Done("CLUSTER_BACKUP reply")
}

// BackupChunk is the most bytes that one BACKUP_READ returns.
const BackupChunk = 63 << 10

// BackupAction is what a BACKUP_READ asks for.
type BackupAction uint8

// The actions.
const (
	BackupReadFile BackupAction = iota
	BackupRenew                 // nodes release a backup that is neither read nor renewed for a minute
	BackupEnd
	// BackupVerifyFile makes the node check a segment, and rebuild its replica if that is damaged. The reply has the
	// reason then, and is empty otherwise.
	BackupVerifyFile
)

// BackupsLimit is the setting in the QUOTA error of a node that serves as many backups as it can.
const BackupsLimit = "backups"

// BackupRead is the payload of BACKUP_READ. A node's file 0 is a JSON list of BackupFile, which describes its files
// from 1 on.
//
//	backup u64 | action u8 | node u64 | file u32 | position u64
type BackupRead struct {
	Backup   uint64
	Action   BackupAction
	Node     uint64
	File     uint32
	Position uint64
}

// AppendTo appends the message to dst.
func (m *BackupRead) AppendTo(dst []byte) []byte {
	be := binary.BigEndian
	return be.AppendUint64(be.AppendUint32(be.AppendUint64(append(be.AppendUint64(dst, m.Backup), byte(m.Action)), m.Node), m.File), m.Position)
}

// Decode reads the message from src.
func (m *BackupRead) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	*m = BackupRead{Backup: c.U64(), Action: BackupAction(c.U8()), Node: c.U64(), File: c.U32(), Position: c.U64()}
	return c.Done("BACKUP_READ")
}

// BackupData is the reply to BACKUP_READ: BackupChunk bytes, or fewer at the end of the file.
//
//	data str
type BackupData struct {
	Data string
}

// AppendTo appends the message to dst.
func (m *BackupData) AppendTo(dst []byte) []byte { return protocol.AppendStr(dst, m.Data) }

// Decode reads the message from src.
func (m *BackupData) Decode(src []byte) error {
	c := protocol.FieldsOf(src)
	m.Data = c.Str()
	return c.Done("BACKUP_READ reply")
}

// BackupFile is a file of a backup.
type BackupFile struct {
	Name string `json:"name"` // as in a data directory
	Size int64  `json:"size"`
	Data []byte `json:"data,omitempty"` // the content of a small file, which then cannot be read
}
