package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"slices"
	"time"

	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/client/raw"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/protocol/adminwire"
	"github.com/millrace-mq/millrace/protocol/rpc"
	"github.com/millrace-mq/millrace/protocol/txn"
	"github.com/millrace-mq/millrace/storage/nodefile"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// cutter returns the files of a broker or cluster as of now, which is called making a cut. resume, which may be nil,
// tells it which parts of segments are already stored and need not be scanned.
type cutter func(ctx context.Context, resume resumeFunc) (*snapshot, error)

// Source is a data directory or a cluster that is backed up.
type Source struct {
	cut     cutter
	name    string // its path or addresses, which tell it from a clone that has the same ID
	dataDir string // empty for a cluster
}

// FromDirectory returns the source for a data directory. It opens dir anew for each cut. If the directory is moved away
// and replaced, a continuous backup then reads the new one, and not the old one through an open handle.
func FromDirectory(env Env, dir string, o Options) Source {
	cut := func(ctx context.Context, resume resumeFunc) (m *snapshot, err error) {
		tree, err := openDirectory(ctx, dir)
		if err != nil {
			return nil, err
		}
		if o.Survivor {
			m, err = cutSurvivor(ctx, tree, dir, o, env.Now)
		} else {
			m, err = cutStandalone(ctx, tree, o, env.Now, resume)
		}
		if err != nil {
			return nil, errors.Join(err, tree.Close())
		}
		m.holders = append(m.holders, tree.Close)
		return m, nil
	}
	return Source{cut: cut, name: directoryName(dir), dataDir: dir}
}

// FromCluster connects to the cluster with a list of addresses. The caller calls disconnect after the backup.
func FromCluster(ctx context.Context, env Env, addrs string, o Options) (_ Source, disconnect func() error, _ error) {
	cl, err := env.Connect(ctx)
	if err != nil {
		return Source{}, nil, err
	}
	all := newConnections(ctx, env, cl)
	s := &clusterSource{cl: cl, reader: all, topics: o.Topics, users: o.copiesUsers(), once: o.Store == "", now: env.Now}
	return Source{cut: s.cut, name: clusterName(addrs)}, all.close, nil
}

// cutStandalone takes a snapshot of a standalone broker's data directory, which may be in use. It refuses the directory
// of a cluster's member, whose logs may be behind or hold uncommitted messages.
func cutStandalone(ctx context.Context, tree vfs.FS, o Options, now func() time.Time, resume resumeFunc) (*snapshot, error) {
	if err := nodefile.RefuseMember(tree, "use millrace cluster backup, because a replica's log can be behind or hold uncommitted messages; "+
		"if the majority is lost, stop the node and add --survivor"); err != nil {
		return nil, err
	}
	began := now()
	s := &snapshot{tree: tree, only: o.Topics, now: now, resume: resume}
	if err := s.take(ctx); err != nil {
		return nil, errors.Join(err, s.close())
	}
	s.head = backupfile.Head{Created: began.UTC(), Cut: time.Unix(0, int64(s.clock)).UTC(), Node: nodeID(tree),
		Access: backupfile.Exists(tree, guard.File)}
	s.head.SetLevel(levelOfDirectory(tree))
	if o.copiesUsers() {
		if err := s.addUsers(); err != nil {
			return nil, errors.Join(err, s.close())
		}
	}
	return s, nil
}

// nodeID returns the id of a data directory, which records a backup file's origin. It is empty if it cannot be read.
func nodeID(tree vfs.FS) string {
	node, err := nodefile.Read(tree)
	if err != nil || node.ID == 0 {
		return ""
	}
	return fmt.Sprintf("%016x", node.ID)
}

// openDirectory opens a data directory, which must exist. If ctx carries a file system for dir (backupfile.Mounted),
// that is used instead of the disk.
func openDirectory(ctx context.Context, dir string) (vfs.FS, error) {
	if tree := backupfile.Mounted(ctx, dir); tree != nil {
		return tree, nil
	}
	info, err := os.Stat(dir) // vfs.OS would create it
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, &Error{NotFound, err}
	case err != nil:
		return nil, err
	case !info.IsDir():
		return nil, usagef("backup: %s is not a directory", dir)
	}
	return vfs.OS(dir)
}

// cutCluster asks the nodes of a cluster to hold their files as of one moment, the cut, and returns these as one
// snapshot. The nodes keep the files until the snapshot is closed. The caller sets the upgrade level in its head.
func cutCluster(ctx context.Context, cl rpc.Asker, request adminwire.BackupRequest, now func() time.Time) (*snapshot, error) {
	began := now()
	var held adminwire.Backup
	if err := cl.Ask(ctx, protocol.OpClusterBackup, "", &request, &held); err != nil {
		if rpc.NotInCluster.Matches(err) {
			err = withHint(err, "on its machine, use millrace backup DATA_DIR with a FILE or --follow STORE")
		}
		return nil, err
	}
	release := keepHeld(ctx, cl, held.ID)
	tree, nodes, err := openRemote(ctx, cl, &held)
	if err != nil {
		return nil, errors.Join(err, release())
	}
	head := backupfile.Head{Created: began.UTC(), Cut: time.Unix(0, int64(held.Cut)).UTC(), Node: fmt.Sprintf("%016x", held.Cluster)}
	return tree.snapshot(ctx, snapshot{now: now, exact: true, head: head, nodes: nodes, holders: []func() error{release}})
}

// withHint replaces the advice in a broker's error.
func withHint(err error, hint string) error {
	refusal := *protocol.AsError(err)
	refusal.Hint = hint
	return &refusal
}

// clusterSource cuts a cluster. If it does so again and again, it leaves out the topics that lack a leader.
type clusterSource struct {
	cl     *client.Client
	reader rpc.Asker // makes the cut and reads the files; nil = cl
	topics []string  // empty = all
	once   bool      // the backup is not continuous
	users  bool
	now    func() time.Time

	failed bool // the last cut failed, or was partial
	level  clusterLevel
}

// cut makes a cut of the cluster. A partition without a leader would fail every cut, so after a failure it asks only
// for the topics that are available, and records the others as missing.
func (s *clusterSource) cut(ctx context.Context, _ resumeFunc) (m *snapshot, err error) {
	request := adminwire.BackupRequest{Users: s.users, Topics: s.topics}
	var missing []string
	if s.failed {
		if request.Topics, missing, err = s.available(ctx); err != nil {
			return nil, err
		}
	}
	reader := cmp.Or[rpc.Asker](s.reader, raw.Of(s.cl))
	m, err = cutCluster(ctx, reader, request, s.now)
	s.failed = err != nil || len(missing) > 0
	if errors.Is(err, protocol.NoQuorum) && !s.once { // the node suggests --topic, which --follow refuses
		err = withHint(err, "see millrace cluster status")
	}
	if err != nil {
		return nil, err
	}
	m.missing = missing
	m.setLevel(s.level.ask(ctx, reader))
	return m, nil
}

// available splits the topics into those whose partitions all have a leader, and the others. The cluster's status lists
// only so many partitions, so if it is incomplete, each topic is asked about separately. Both lists are empty unless
// there are topics of both kinds, and the caller then asks for the whole cluster.
func (s *clusterSource) available(ctx context.Context) (led, missing []string, err error) {
	all, err := adminwire.AskStatus(ctx, raw.Of(s.cl), "")
	if err != nil || all.WithoutLeader == 0 {
		return nil, nil, err
	}
	for t, err := range s.cl.Topics(ctx) {
		if err != nil {
			return nil, nil, err
		}
		leaderless := slices.ContainsFunc(all.Partitions, func(p adminwire.Partition) bool { return p.Topic == t.Name && p.Leader == "" })
		if all.More && !leaderless {
			own, err := adminwire.AskStatus(ctx, raw.Of(s.cl), t.Name)
			leaderless = err != nil || own.WithoutLeader > 0
		}
		if leaderless {
			missing = append(missing, t.Name)
		} else {
			led = append(led, t.Name)
		}
	}
	// The internal topic of the transaction coordinators is not in the list of topics.
	if slices.ContainsFunc(all.Partitions, func(p adminwire.Partition) bool { return p.Topic == txn.Topic && p.Leader == "" }) {
		missing = append(missing, txn.Topic)
		slices.Sort(missing)
	}
	if len(led) == 0 || len(missing) == 0 {
		return nil, nil, nil
	}
	return led, missing, nil
}
