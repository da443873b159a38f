package access

import (
	"context"
	"crypto/rand"
	"errors"
	"flag"
	"fmt"
	"io/fs"
	"iter"
	"log/slog"
	"os"
	"time"

	"github.com/millrace-mq/millrace/api/manage"
	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/broker/cluster"
	"github.com/millrace-mq/millrace/client"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/cmd/millrace/serve"
	"github.com/millrace-mq/millrace/cmd/millrace/verb"
	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/protocol/access"
	"github.com/millrace-mq/millrace/protocol/scram"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// accessStore is a store of users and rules: a running broker, or the data directory of a stopped one.
type accessStore interface {
	PutUser(ctx context.Context, name string, u access.UserChange) (access.UserInfo, error)
	DeleteUser(ctx context.Context, name string) error
	Users(ctx context.Context) iter.Seq2[access.UserInfo, error]
	NewToken(ctx context.Context, user string, expires time.Time) (token, id string, err error)
	DeleteToken(ctx context.Context, user, id string) error
	AddRules(ctx context.Context, rules ...access.Rule) error
	RemoveRights(ctx context.Context, r access.Rule) error
	PutRule(ctx context.Context, r access.Rule) error
	DeleteRule(ctx context.Context, r access.Rule) error
	Rules(ctx context.Context) iter.Seq2[access.Rule, error]
	CheckAccess(ctx context.Context, user string, m access.RuleCheck) (access.RuleCheckReply, error)
}

// dataDirFlag registers --data-dir.
func dataDirFlag(fs *flag.FlagSet) *string {
	return fs.String("data-dir", "", "edit the data directory `DIR` of a stopped broker instead of connecting to one")
}

// consult runs read, a command that only reads users or rules, on the data directory dir or, if dir is empty, on the
// broker. A cluster node answers such a command from its own copy of the metadata, so consult first warns if the node
// is cut off and its copy may be out of date.
func consult(ctx context.Context, c *cli.Call, dir string, read func(accessStore) error) error {
	return with(ctx, c, dir, func(b accessStore) error {
		if cl, online := b.(*client.Client); online {
			view, err := manage.NodeAvailability(ctx, cl)
			if err != nil {
				return err
			}
			verb.WarnIfStale(c, view)
		}
		return read(b)
	})
}

// with runs work on the store of users and rules: the running broker if dir is empty, and otherwise the data directory
// dir. It locks the directory, so that no broker uses it meanwhile, and refuses one that an unfinished restore has
// left.
func with(ctx context.Context, c *cli.Call, dir string, work func(accessStore) error) error {
	if dir == "" {
		cl, err := verb.Open(ctx, c)
		if err != nil {
			return err
		}
		return errors.Join(work(cl), cl.Close())
	}
	dir, err := serve.ResolveDataDir(c, dir)
	if err != nil {
		return err
	}
	verb.WarnOfOwner(c, dir)
	disk, err := vfs.OS(dir)
	if err != nil {
		return fmt.Errorf("data directory: %w", err)
	}
	if err := backupfile.RefuseUnfinishedRestore(disk); err != nil {
		return errors.Join(fmt.Errorf("data directory %s: %w", dir, err), disk.Close())
	}
	lock, err := disk.Lock("LOCK", fmt.Sprintf("millrace user, pid %d", os.Getpid()))
	if err != nil {
		if errors.Is(err, vfs.ErrLocked) {
			err = fmt.Errorf("a broker is using it: stop it first, or use --addr instead of --data-dir: %w", err)
		}
		return errors.Join(err, disk.Close())
	}
	g, err := guard.Open(disk, func() int64 { return c.Now().UnixNano() }, slog.New(slog.DiscardHandler))
	if err == nil {
		if cluster.IsMember(disk) { // only the cluster can commit the change, so the node proposes it at its next start
			cluster.EditOffline(disk, g)
		}
		err = work(&offline{disk, g, func() int64 { return c.Now().UnixNano() }})
	}
	return errors.Join(err, lock.Close(), disk.Close())
}

// offline implements accessStore on a locked data directory.
type offline struct {
	disk  vfs.FS
	guard *guard.Guard
	now   func() int64
}

// change stores a change of the table. The directory is raised only for a valid change, because that ends its way back
// to the release that wrote it.
func (o *offline) change(edit func(*auth.Table) (*auth.Table, error)) error {
	return o.guard.Change(func(t *auth.Table) (*auth.Table, error) {
		next, err := edit(t)
		if err != nil {
			return nil, err
		}
		return next, cluster.RaiseDirectory(o.disk)
	})
}

// PutUser creates or changes a user in a stopped broker's data directory. For a new password it also stores
// SCRAM-SHA-512 keys.
func (o *offline) PutUser(_ context.Context, name string, u access.UserChange) (info access.UserInfo, err error) {
	if err := access.ValidUser(name); err != nil {
		return info, err
	}
	salt := make([]byte, scram.SaltSize)
	if _, err := rand.Read(salt); err != nil {
		return info, err
	}
	m, err := u.Request(salt)
	if err != nil {
		return info, err
	}
	err = o.change(func(t *auth.Table) (*auth.Table, error) {
		next, user, err := t.PutUser(name, &m, o.now())
		if err != nil {
			return nil, err
		}
		info = user.Info()
		if m.Salt == "" { // the request sets no password
			return next, nil
		}
		if _, err := rand.Read(salt); err != nil {
			return nil, err
		}
		both, err := access.WithSHA512(m, *u.Password, salt)
		if err != nil {
			return nil, err
		}
		return next.PutKeys(name, scram.Keys(both.Keys), o.now())
	})
	return info, err
}

func (o *offline) DeleteUser(_ context.Context, name string) error {
	return o.change(func(t *auth.Table) (*auth.Table, error) { return t.DeleteUser(name) })
}

func (o *offline) Users(context.Context) iter.Seq2[access.UserInfo, error] {
	return func(yield func(access.UserInfo, error) bool) {
		for _, u := range o.guard.Table().Users() {
			if !yield(u.Info(), nil) {
				return
			}
		}
	}
}

// NewToken creates a random token for a user in a stopped broker's data directory. Only its hash is stored, so the
// returned token cannot be shown again.
func (o *offline) NewToken(_ context.Context, user string, expires time.Time) (token, id string, err error) {
	var random [8 + access.TokenBytes]byte
	if _, err := rand.Read(random[:]); err != nil {
		return "", "", err
	}
	m, token := access.NewToken(random, expires)
	return token, m.ID, o.change(func(t *auth.Table) (*auth.Table, error) { return t.PutToken(user, &m, o.now()) })
}

// DeleteToken revokes a user's token. The table of users takes an entry with only the ID as a request to remove it.
func (o *offline) DeleteToken(_ context.Context, user, id string) error {
	return o.change(func(t *auth.Table) (*auth.Table, error) { return t.PutToken(user, &access.TokenPut{ID: id}, o.now()) })
}

func (o *offline) AddRules(_ context.Context, rules ...access.Rule) error {
	return o.changeRules(access.Add, rules...)
}

func (o *offline) RemoveRights(_ context.Context, r access.Rule) error {
	return o.changeRules(access.Remove, r)
}

func (o *offline) PutRule(_ context.Context, r access.Rule) error {
	return o.changeRules(access.Replace, r)
}

// changeRules adds, changes or removes rules in a stopped broker's data directory.
func (o *offline) changeRules(action access.Action, changes ...access.Rule) error {
	return o.change(func(t *auth.Table) (*auth.Table, error) {
		rules, err := access.ApplyEdits(t.Rules(), action, changes)
		if err != nil {
			return nil, err
		}
		return t.WithRules(rules), nil
	})
}

func (o *offline) DeleteRule(_ context.Context, r access.Rule) error {
	return o.change(func(t *auth.Table) (*auth.Table, error) { return t.DeleteRule(r) })
}

func (o *offline) Rules(context.Context) iter.Seq2[access.Rule, error] {
	return func(yield func(access.Rule, error) bool) {
		for _, r := range o.guard.Table().Rules() {
			if !yield(r, nil) {
				return
			}
		}
	}
}

func (o *offline) CheckAccess(_ context.Context, user string, m access.RuleCheck) (access.RuleCheckReply, error) {
	return o.guard.Table().Explain(user, &m)
}

// secretFrom reads a new password: the first line of a file, or of standard input for -. It warns if other users of the
// machine can read the file.
func secretFrom(c *cli.Call, name string) (string, error) {
	if name == "-" {
		return firstLine(c.Stdin)
	}
	f, err := os.Open(name)
	if err != nil {
		return "", err
	}
	line, err := firstLine(f)
	if info, statErr := f.Stat(); statErr == nil {
		if private := privateMode(info); platform.OthersHaveAccess(info.Mode() &^ private) {
			c.Notice("others can read %s (mode %v): chmod %o %s", name, info.Mode().Perm(), private, name)
		}
	}
	return line, errors.Join(err, f.Close())
}

// privateMode returns the mode that a file with a secret should have. The group may read one that belongs to root,
// because that is how a service gets its secrets.
func privateMode(info fs.FileInfo) fs.FileMode {
	if inode, ok := platform.InodeOf(info); ok && inode.Owner == 0 {
		return 0o640
	}
	return 0o600
}
