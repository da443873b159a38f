package repair

import (
	"errors"

	"github.com/millrace-mq/millrace/storage/redo"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// withJournal calls examine with a view of the logs as they would be after a replay of the journal. If there is
// anything to repair, it makes that replay the first step, and emptying the journal the last.
//
// Damage in the journal may have cost any open log its end. It is therefore repaired only if whole is set, which means
// that all topics are examined.
func (p *Plan) withJournal(whole bool, examine func() error) error {
	disk := p.disk
	contents, err := redo.Read(disk)
	if err != nil {
		return err
	}
	for _, d := range contents.Damage {
		f := Finding{Path: d.File, Problem: d.Why, Action: "write its intact records into the segments and keep a copy in quarantine"}
		if !whole {
			f.Manual, f.Action = true, "run repair without --topic"
		}
		p.Findings, p.journalLost = append(p.Findings, f), true
	}
	if p.journalLost && !whole {
		return nil
	}
	p.disk = redo.Overlay{FS: disk, Contents: contents}
	if err := examine(); err != nil || len(p.steps) == 0 && !p.journalLost {
		return err
	}
	p.steps = append([]func() error{func() error { return contents.Replay(disk) }}, p.steps...)
	p.steps = append(p.steps, func() error {
		if p.journalLost {
			return replaceJournal(disk, contents)
		}
		return contents.Clear(disk)
	})
	return nil
}

// replaceJournal copies both files of a damaged journal to quarantine, and leaves an empty journal in their place. The
// caller has replayed its intact records.
func replaceJournal(disk vfs.FS, contents *redo.Contents) error {
	if err := errors.Join(copyAside(disk, redo.Names[0], redo.Names[0]), copyAside(disk, redo.Names[1], redo.Names[1])); err != nil {
		return err
	}
	if err := contents.Clear(disk); err != nil {
		return err
	}
	empty, err := redo.Create(disk, redo.MinBytes, nil) // a file may be missing
	if err != nil {
		return err
	}
	return empty.Close()
}
