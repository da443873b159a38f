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

const usersHelp = "The backup includes users, tokens and rules with their password keys, unless --no-users is given.\n"

// usersReads is how often ACCESS is read before it counts as damaged. A read can overlap the broker's append to it.
const usersReads = 3

// addUsers adds the users, tokens and rules of a standalone broker's directory to its snapshot. They are stored as a
// cluster's are, without appended edits. The file is read with the rights of this process, so a backup gives nobody keys
// that they could not read before.
func (m *cutSnapshot) addUsers(tree vfs.FS) error {
	body, err := readUsers(tree)
	for n := 1; n < usersReads && errors.As(err, new(*sealed.Error)); n++ {
		body, err = readUsers(tree)
	}
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil
	case err != nil:
		return fmt.Errorf("cannot copy the users, tokens and rules; --no-users leaves them out: %w", err)
	}
	m.access = sealed.Encode(guard.Kind, auth.Version, body)
	m.head.Access = false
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
