package backup

import (
	"errors"
	"fmt"
	"io/fs"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/broker/auth/guard"
	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// usersReads is how often ACCESS is read before it counts as damaged. A read can overlap the broker's append to it.
const usersReads = 3

// addUsers adds the users, tokens and rules of a standalone broker's directory to its snapshot. They are stored as a
// cluster's are, without appended edits. The file is read with the rights of this process, so a backup gives nobody keys
// that they could not read before.
func (s *snapshot) addUsers() error {
	body, err := readUsers(s.tree)
	for n := 1; n < usersReads && errors.As(err, new(*sealed.Error)); n++ {
		body, err = readUsers(s.tree)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("cannot copy the users, tokens and rules; --no-users leaves them out: %w", err)
	}
	s.access = sealed.Encode(guard.Kind, auth.Version, body)
	s.head.Access = false
	return nil
}

// readUsers returns the table in a directory's ACCESS file, with its edits applied.
func readUsers(tree vfs.FS) ([]byte, error) {
	body, _, err := backupfile.ReadReplaced(tree, guard.File, guard.Kind, guard.NewestVersion)
	if err != nil {
		return nil, err
	}
	table, err := auth.Decode(body)
	if err != nil {
		return nil, err
	}
	return table.Encode()
}
