package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io/fs"
	"math/rand/v2"
	"net"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/cluster/meta"
	"github.com/millrace-mq/millrace/broker/cluster/peer"
	"github.com/millrace-mq/millrace/internal/concurrent"
	"github.com/millrace-mq/millrace/internal/display"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// identifyTimeout bounds the search for members that still run.
const identifyTimeout = 2 * time.Second

// Directory is a data directory and its name in messages.
type Directory struct {
	Name string
	Disk vfs.FS
}

// RecoverOptions configure Recover.
type RecoverOptions struct {
	Directory             // becomes the only member
	Others    []Directory // of other survivors

	AcceptLoss bool // without it nothing is changed
	AllowEmpty bool // partitions without a surviving copy start empty

	Now         func() int64
	TLSOptional bool                                                     // as in Options
	TLS         *tls.Config                                              // as in Options
	Dial        func(ctx context.Context, addr string) (net.Conn, error) // likewise
}

// Recovery describes what a recovery keeps, and so what it may lose.
type Recovery struct {
	Cluster    string          `json:"cluster"`
	Node       string          `json:"node"`
	Outcome    Outcome         `json:"outcome"`
	Kept       string          `json:"kept,omitempty"` // directory of the files that were replaced
	Former     []FormerMember  `json:"former_members"`
	Metadata   KeptMetadata    `json:"metadata"`
	Partitions []KeptPartition `json:"partitions"`
}

// Outcome says what Recover did.
type Outcome string

// The outcomes.
const (
	Previewed Outcome = "preview"   // nothing was changed
	Recovered Outcome = "recovered" // the node is the only member now
	Alone     Outcome = "alone"     // it was the only member already, and nothing was changed
)

// FormerMember is a node that a recovery locks out.
type FormerMember struct {
	ID      string `json:"id"`
	Peer    string `json:"peer"`
	Running bool   `json:"running,omitempty"` // it answers at its address
}

// KeptMetadata is the copy of the metadata that a recovery keeps.
type KeptMetadata struct {
	From    string    `json:"from"`             // data directory
	Changed time.Time `json:"changed,omitzero"` // its last change
	Topics  int       `json:"topics"`

	Unused []DamagedCopy `json:"damaged_copies,omitempty"`
}

// KeptPartition is the copy of a partition that a recovery keeps.
type KeptPartition struct {
	Topic     string    `json:"topic"`
	Partition uint32    `json:"partition"`
	From      string    `json:"from"` // data directory; empty = no copy survives
	Start     uint64    `json:"start"`
	End       uint64    `json:"end"`           // the first offset that may be lost
	Last      time.Time `json:"last,omitzero"` // the last append
	Damage    string    `json:"damage,omitempty"`
	Replicas  []string  `json:"replicas"` // ids of the nodes that should have a copy

	Unused []DamagedCopy `json:"damaged_copies,omitempty"`
}

// DamagedCopy is a damaged copy of a log that a recovery does not use. The damage may hide frames after End.
type DamagedCopy struct {
	From   string    `json:"from"`          // data directory
	Newer  bool      `json:"newer"`         // it is known to be more recent than the copy that is kept
	End    uint64    `json:"end"`           // the offset after its last readable frame; 0 if none was found
	Last   time.Time `json:"last,omitzero"` // the time of that frame
	Damage string    `json:"damage"`
}

// Recover makes a stopped member the only member of its cluster, with the best surviving copy of the metadata and of
// each partition. It finishes a recovery that was interrupted. If it refuses after it has read the directories, it
// returns the Recovery with the error.
func Recover(ctx context.Context, o RecoverOptions) (r *Recovery, err error) {
	// Lock and read each data directory. The first is that of this node.
	var survivors []*survivor
	for _, d := range append([]Directory{o.Directory}, o.Others...) {
		lock, failed := d.Disk.Lock("LOCK", "millrace cluster recover")
		if errors.Is(failed, vfs.ErrLocked) {
			failed = fmt.Errorf("it is in use; stop its broker, and name each directory once: %w", failed)
		}
		if failed != nil {
			return nil, fmt.Errorf("data directory %s: %w", d.Name, failed)
		}
		defer func() { err = errors.Join(err, lock.Close()) }()
		s, failed := readSurvivor(d)
		if failed != nil {
			return nil, fmt.Errorf("data directory %s: %w", d.Name, failed)
		}
		survivors = append(survivors, s)
	}
	self := survivors[0]
	if err := errors.Join(refuseSuperseded(self.Disk), refuseRemoved(self.Disk)); err != nil {
		return nil, err
	}
	// Finish a recovery that was interrupted.
	resumed := self.bootstrap.Unfinished != nil
	if resumed {
		if !o.AcceptLoss {
			return nil, errUnfinished
		}
		if err := finishRecovery(self.Disk, self.bootstrap, o.Now); err != nil {
			return nil, err
		}
		if self, err = readSurvivor(o.Directory); err != nil {
			return nil, err
		}
	}
	for _, s := range survivors[1:] {
		switch id := s.bootstrap.peerID(); {
		// This directory was superseded by an earlier run of the same command.
		case slices.Contains(self.bootstrap.superseded(), id):
		case id != self.bootstrap.peerID() || s.bootstrap.Unfinished != nil:
			return nil, fmt.Errorf("data directory %s belongs to another cluster than %s, or was recovered itself", s.Name, self.Name)
		}
	}
	// Directories that an earlier recovery has superseded are left out.
	survivors = append([]*survivor{self}, slices.DeleteFunc(survivors[1:], func(s *survivor) bool { return s.bootstrap.peerID() != self.bootstrap.peerID() })...)
	p, err := planRecovery(survivors)
	if err != nil {
		return nil, err
	}
	r = p.report
	if len(r.Former) == 0 { // this node is the only member already, so nothing is left to do
		r.Outcome = Alone
		if resumed {
			r.Outcome, r.Kept = Recovered, self.bootstrap.keptDir()
		}
		return r, nil
	}
	// Note which former members are still running. Without AcceptLoss, the report is only a preview.
	findRunning(ctx, o, self.bootstrap.peerID(), r.Former)
	if !o.AcceptLoss {
		return r, nil
	}
	if err := errors.Join(r.check(o.AllowEmpty), ctx.Err()); err != nil {
		return r, err
	}
	if err := p.carryOut(ctx, o.Now); err != nil {
		return nil, err
	}
	r.Outcome, r.Kept = Recovered, p.next.keptDir()
	return r, nil
}

// check refuses a recovery while a former member still runs, since there would then be two clusters. It also refuses if
// some partition has no surviving copy, unless the operator has accepted that with allowEmpty.
func (r *Recovery) check(allowEmpty bool) error {
	if i := slices.IndexFunc(r.Former, func(m FormerMember) bool { return m.Running }); i >= 0 {
		return fmt.Errorf("member %s is running at %s; stop every member first, and name the directories of other survivors with --from", r.Former[i].ID, r.Former[i].Peer)
	}
	if n := r.Empty(); n > 0 && !allowEmpty {
		return fmt.Errorf("%d of %s %s no copy here; name the directories of other survivors with --from, or add --allow-empty to lose %s messages",
			n, display.Count(len(r.Partitions), "partition"), display.Plural(n, "has", "have"), display.Plural(n, "its", "their"))
	}
	return nil
}

// Empty counts the partitions of which no copy survives.
func (r *Recovery) Empty() (n int) {
	for _, p := range r.Partitions {
		if p.From == "" {
			n++
		}
	}
	return n
}

// findRunning sets Running for each former member that still answers at its address as that member of this cluster. A
// recovery is refused while one does.
func findRunning(ctx context.Context, o RecoverOptions, cluster uint64, members []FormerMember) {
	ctx, cancel := context.WithTimeout(ctx, identifyTimeout)
	defer cancel()
	var asked []*FormerMember
	for i := range members {
		if members[i].Peer != "" {
			asked = append(asked, &members[i])
		}
	}
	concurrent.Each(asked, len(asked), func(m *FormerMember) {
		theirs, node, err := peer.Claimed(ctx, peer.Options{TLS: o.TLS, TLSOptional: o.TLSOptional, Dial: o.Dial}, m.Peer)
		m.Running = err == nil && theirs == cluster && node.String() == m.ID
	})
}

// recoveryPlan is a recovery that has changed nothing yet.
type recoveryPlan struct {
	survivors []*survivor
	next      *bootstrapState
	imports   map[string]*survivor // by the directory of a partition whose best copy is another survivor's
	kept      []keptCopy
	report    *Recovery
}

// keptCopy is the best copy of a partition.
type keptCopy struct {
	partition topicPartition
	copy      logCopy
}

// planRecovery chooses the best copy of the metadata and of each partition among the survivors, of which the first
// becomes the only member. It returns the report for the operator and the new cluster's bootstrap state, and changes
// nothing on disk.
func planRecovery(survivors []*survivor) (*recoveryPlan, error) {
	self := survivors[0]
	metadata, unused, err := bestCopy(survivors, metaDir)
	if err != nil {
		return nil, err
	}
	state, changed, err := replayMetadata(metadata)
	if err != nil {
		return nil, fmt.Errorf("the metadata log of %s is damaged; name another survivor with --from, or restore a backup: %w", metadata.at.Name, err)
	}
	r := &Recovery{Cluster: meta.NodeID(self.bootstrap.Cluster).String(), Node: self.node.String(), Outcome: Previewed, Former: []FormerMember{}, Partitions: []KeptPartition{},
		Metadata: KeptMetadata{From: metadata.at.Name, Changed: timeOf(changed), Topics: len(state.Topics()), Unused: unused}}
	members := state.Nodes()
	if !slices.ContainsFunc(members, func(m meta.Node) bool { return m.ID == self.node }) && len(self.bootstrap.Members) > 0 {
		// The metadata log ends before this node joined, so use the members that it was told of at the join.
		members = self.bootstrap.Members
	}
	for _, m := range members {
		if m.ID != self.node {
			r.Former = append(r.Former, FormerMember{ID: m.ID.String(), Peer: m.Peer})
		}
	}
	// Choose the best copy of each partition.
	p := &recoveryPlan{survivors: survivors, imports: map[string]*survivor{}, report: r}
	ends := map[meta.PartitionID]meta.LogEnd{}
	for _, part := range partitionsOf(state.Topics()...) {
		c, unused, err := bestCopy(survivors, part.dir())
		if err != nil {
			return nil, err
		}
		kept := KeptPartition{Topic: part.topic.Name, Partition: part.number, Start: c.start, End: c.end.Offset, Last: timeOf(c.end.TS), Damage: c.damage, Unused: unused}
		for _, replica := range part.placement().Replicas {
			kept.Replicas = append(kept.Replicas, replica.Node.String())
		}
		if c.end.Index > 0 {
			kept.From = c.at.Name
		}
		p.kept = append(p.kept, keptCopy{part, c})
		if c.at != self {
			p.imports[part.dir()] = c.at
		}
		ends[part.id()] = meta.LogEnd{Offset: c.end.Offset, Term: c.term}
		r.Partitions = append(r.Partitions, kept)
	}
	// The users come from the newest of the metadata, the table received at the join, and an offline edit.
	access := state.Access()
	if self.bootstrap.Access.Version > access.Version {
		access = self.bootstrap.Access
	}
	if _, err := self.Disk.Stat(editedFile); err == nil {
		if access.Table, err = readAccess(self.Disk); err != nil {
			return nil, err
		}
	} else if !errors.Is(err, fs.ErrNotExist) {
		return nil, err
	}
	p.next = &bootstrapState{Cluster: self.bootstrap.Cluster, Replica: 1, Reached: meta.BaseLevel,
		Genesis: state.Recover(self.bootstrap.Genesis, rand.Uint64()|1, self.node, access.Table, func(id meta.PartitionID) meta.LogEnd { return ends[id] })}
	for _, s := range survivors {
		// The kept copies may come from any survivor, so they may depend on the highest level that any has used.
		p.next.Reached = max(p.next.Reached, s.bootstrap.Reached)
	}
	return p, nil
}

// timeOf converts a log's append time, in nanoseconds since 1970, for the report. The values 0 and 1 are not real
// append times, and give the zero time.
func timeOf(ns uint64) time.Time {
	if ns <= 1 {
		return time.Time{}
	}
	return time.Unix(0, int64(ns)).UTC()
}
