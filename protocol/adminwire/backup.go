package adminwire

import "context"

// BackupSource is the part of Admin that serves backups.
type BackupSource interface {
	// BeginBackup makes the leaders of all partitions hold their files as of one moment.
	BeginBackup(ctx context.Context, m *BackupRequest) (*Backup, error)
	// ReadBackup reads a file that a node holds, or renews or ends the hold on all nodes.
	ReadBackup(ctx context.Context, m *BackupRead) (*BackupData, error)
}

// BackupRequest makes the nodes hold the files of a backup, as of one moment.
//
//wire:message name=ClusterBackup,label=CLUSTER_BACKUP
type BackupRequest struct {
	Users  bool     // include users, tokens and rules
	Topics []string `wire:"max=protocol.MaxListItems,item=topic"` // at most 1,000; none = all
}

// Backup is the backup, for BACKUP_READ.
//
//wire:message name=ClusterBackupReply,label=CLUSTER_BACKUP reply
type Backup struct {
	ID      uint64 `wire:"name=backup"`
	Cluster uint64
	Cut     uint64   `wire:"means=time"`                          // ns since 1970, by the clock of the node that answered
	Nodes   []uint64 `wire:"max=protocol.MaxListItems,item=node"` // that hold files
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

// BackupRead reads a file of a backup, through any node.
//
//wire:message label=BACKUP_READ
type BackupRead struct {
	Backup uint64

	// Action is what to do: 0 = read; 1 = renew the backup, which a node releases after a minute without a request; 2 = end it; 3 =
	// verify a segment, and rebuild the replica if it is damaged, in which case the reply has the reason.
	Action BackupAction

	Node     uint64
	File     uint32 // 0 = a JSON list of the node's other files, from 1 on: name, size and, for those that cannot be read, data in base64
	Position uint64
}

// BackupData is a part of the file.
//
//wire:message name=BackupReadReply,label=BACKUP_READ reply
type BackupData struct {
	Data string // 63 KiB, or less at the end of the file
}

// BackupFile is a file of a backup.
type BackupFile struct {
	Name string `json:"name"` // as in a data directory
	Size int64  `json:"size"`
	Data []byte `json:"data,omitempty"` // the content of a small file, which then cannot be read
}
