package guard

import (
	"bytes"
	"reflect"
	"slices"

	"github.com/millrace-mq/millrace/broker/auth"
	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// NewestVersion is the format of an ACCESS file that has edits after its table.
const NewestVersion = 2

// stored is a table with its stored form. It is immutable.
type stored struct {
	table *auth.Table
	body  []byte // nil = the table was never stored
	whole int    // how much of body precedes the edits
}

// decode parses the body of an ACCESS file, and notes how much of it is the table without the appended edits.
func decode(body []byte) (*stored, error) {
	table, err := auth.Decode(body)
	whole, _ := auth.SplitEdits(body)
	return &stored{table, slices.Clip(body), len(whole)}, err
}

// plan applies a change, and returns the new table and the text to store: an edit to append to the body, or a whole new
// body. The body is replaced once its edits would be larger than the table itself, so on average the bytes written for
// a change do not depend on the size of the table.
func (s *stored) plan(change func(*auth.Table) (*auth.Table, error)) (next *auth.Table, text []byte, isEdit bool, err error) {
	if next, err = change(s.table); err != nil {
		return nil, nil, false, err
	}
	if text, err = s.table.EditTo(next); err != nil {
		return nil, nil, false, err
	}
	if text != nil && len(s.body)+len(text) <= 2*s.whole {
		return next, text, true, nil
	}
	text, err = next.Encode()
	return next, text, false, err
}

// Plan applies change to the table of a cluster, whose stored form is body, or empty if it has none yet. It returns an
// edit to append to body, or else its replacement. It changes nothing, and never waits for the disk.
func (g *Guard) Plan(body []byte, change func(*auth.Table) (*auth.Table, error)) (text []byte, isEdit bool, err error) {
	current := g.stored.Load()
	if len(body) == 0 {
		current = &stored{table: current.table}
	} else if !bytes.Equal(body, current.body) {
		if current, err = decode(body); err != nil {
			return nil, false, err
		}
	}
	_, text, isEdit, err = current.plan(change)
	return text, isEdit, err
}

// Install stores and publishes a table that a cluster has committed, given in the form of auth.Table.Encode, which
// edits may follow. The caller does not change body afterwards. Install publishes the table even if it cannot store
// it, so that a full disk does not keep a removed user valid.
func (g *Guard) Install(body []byte) error {
	g.changes.Lock()
	next, added, err := g.stored.Load().followedBy(body)
	if err != nil {
		g.changes.Unlock()
		return err
	}
	err = g.save(next.body, added)
	g.publish(next)
	g.changes.Unlock()
	if g.installed != nil {
		g.installed()
	}
	return err
}

// followedBy decodes body, the next stored form of the cluster's users and rules. Usually it is the present body with
// edits appended. Then only those are applied, and are returned as added, so that the caller can append them to the
// file. Otherwise the whole table is decoded.
func (s *stored) followedBy(body []byte) (next *stored, added []byte, err error) {
	if added, extends := bytes.CutPrefix(body, s.body); extends && s.body != nil {
		table, err := s.table.Edited(added)
		return &stored{table, slices.Clip(body), s.whole}, added, err
	}
	if next, err = decode(body); err != nil {
		return nil, nil, err
	}
	for _, was := range s.table.Users() { // connections recognize an unchanged password by its pointer
		if u := next.table.User(was.Name); u != nil && reflect.DeepEqual(u.Verifier, was.Verifier) {
			u.Verifier = was.Verifier
		}
	}
	return next, nil, nil
}

// store applies a change to the users and rules of a standalone broker. It writes the result to the ACCESS file, as an
// appended edit if it can, and puts the new table in force only once that is durable.
func (g *Guard) store(change func(*auth.Table) (*auth.Table, error)) error {
	g.changes.Lock()
	defer g.changes.Unlock()
	current := g.stored.Load()
	table, text, isEdit, err := current.plan(change)
	if err != nil {
		return err
	}
	next, added := &stored{table, text, len(text)}, []byte(nil)
	if isEdit {
		next, added = &stored{table, append(current.body, text...), current.whole}, text
	}
	if err := g.save(next.body, added); err != nil {
		return err
	}
	g.publish(next)
	return nil
}

// publish makes s the stored table, which applies to all further requests unless an override is in force. The origins
// of dead-letter topics are not part of the file, so they are added here; changes is held.
func (g *Guard) publish(s *stored) {
	g.stored.Store(&stored{s.table.WithOrigins(g.origins), s.body, s.whole})
}

// save makes body the content of the file; changes is held. If added is not nil, body is the current content followed
// by added, and only that is appended. The first save of a process replaces the file, because an earlier process may
// not have made its name durable.
func (g *Guard) save(body, added []byte) (err error) {
	if added != nil && g.file != nil {
		err = g.file.Append(added)
	} else {
		g.file, err = sealed.WriteGrowing(g.disk, File, Kind, NewestVersion, body)
	}
	if err != nil {
		g.file = nil // its content is unknown
		return &protocol.Error{Code: protocol.StorageFailed, Detail: "cannot write users and rules: " + err.Error()}
	}
	return nil
}
