package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupstore"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// A restore to an earlier point must not undo the revocation of a stolen login, so it also reads the newest users of
// the store.

// laterUsers are the users of a point that is newer than the restored one.
type laterUsers struct {
	table *auth.Table
	cut   time.Time
}

// newestUsers returns the users of the store's last intact point. It returns nil if that is not newer than the restored
// point, or has no users that can be read. Damage is no error, because it is a reason to restore an earlier point.
func (a *pointReader) newestUsers(ctx context.Context) (*laterUsers, error) {
	if a.isNewest || a.view.Files[guard.File] == nil {
		return nil, nil
	}
	newest, err := backupstore.Find(ctx, a.store, backupstore.Query{
		Usable: func(backupstore.Point) bool { return true },
		Wanted: func(key string) bool { return key == guard.File },
	})
	if err != nil && !isStoreDamage(err) {
		return nil, err
	}
	if newest == nil || newest.Files[guard.File] == nil || !isLater(newest.ID, a.view.ID) {
		return nil, nil
	}
	table, err := readStoredUsers(ctx, newest.Files[guard.File])
	if isStoreDamage(err) {
		return nil, nil
	}
	if err != nil {
		return nil, fmt.Errorf("cannot read the users of point %s: %w", newest.ID, err)
	}
	return &laterUsers{table, newest.Head.Cut}, nil
}

func isStoreDamage(err error) bool { return errors.As(err, new(*backupstore.Damage)) }

func isLater(a, b backupstore.ID) bool {
	return a.Chain > b.Chain || a.Chain == b.Chain && a.Number > b.Number
}

// readStoredUsers decodes the ACCESS file of a point.
func readStoredUsers(ctx context.Context, f *backupstore.Content) (*auth.Table, error) {
	file := f.Data
	if file == nil {
		file = make([]byte, f.Size)
		if n, err := f.Reader().ReadAt(ctx, file, 0); err != nil && (n < len(file) || err != io.EOF) {
			return nil, err
		}
	}
	body, _, err := sealed.Decode(guard.File, file, guard.Kind, auth.Version)
	if err != nil {
		return nil, err
	}
	return auth.Decode(body)
}

// reviewUsers removes from the unpacked users the logins that later, which may be nil, shows to be revoked. It tells the
// operator which logins do not return, and which tokens do, since no backup knows of the latest revocations.
func (r *restorer) reviewUsers(later *laterUsers) error {
	table, err := auth.Decode(r.got.Access)
	if err != nil {
		return err
	}
	known := r.got.Head.Cut
	if later != nil {
		var revoked auth.Revoked
		if table, revoked, err = table.WithoutRevoked(later.table); err != nil {
			return err
		}
		if r.got.Access, err = table.Encode(); err != nil {
			return err
		}
		known = later.cut
		r.report.noteNames("these users were removed later, and are not restored", revoked.Users)
		r.report.noteNames("these users changed their passwords later, and have none until you set one", revoked.Passwords)
		r.report.noteNames("these tokens were revoked later, and are not restored", revoked.Tokens)
		r.report.noteNames("these certificates were revoked later, and stay revoked", revoked.Certificates)
	}
	var tokens []string
	for _, u := range table.Users() {
		for _, k := range u.Tokens {
			tokens = append(tokens, k.ID+" of "+u.Name)
		}
	}
	r.report.note("users, passwords and tokens are those of the backup, and cluster.admin_password_file does not change them; " +
		"to set another password, run millrace user passwd NAME FILE --data-dir DIR")
	r.report.noteNames("these tokens work again, so revoke any that were revoked after "+known.UTC().Format(time.RFC3339), tokens)
	return nil
}

// noteNames adds a note that lists the first names after a text, unless there are none.
func (r *Report) noteNames(text string, names []string) {
	const most = 20
	switch {
	case len(names) > most:
		r.note("%s: %s, and %d more", text, strings.Join(names[:most], ", "), len(names)-most)
	case len(names) > 0:
		r.note("%s: %s", text, strings.Join(names, ", "))
	}
}
