package checkpoint

import (
	"encoding/binary"
	"fmt"

	"github.com/millrace-mq/millrace/protocol"
	"github.com/millrace-mq/millrace/storage/sealed"
)

// Tag identifies an optional section of a checkpoint. Tags are stored, so they are never reused.
type Tag uint8

// Section is state that a checkpoint holds only while a feature is in use.
type Section struct {
	Tag Tag

	// Save appends the state, or nothing if there is none. The state and the producers are locked.
	Save func(dst []byte) []byte

	// Restore reads what save appended, and must copy what it keeps. It is not called for an absent section. It runs
	// with the state's lock held when the partition opens, and again after a failed append.
	Restore func(b []byte) error
}

// StoredSection is a section as a checkpoint holds it.
type StoredSection struct {
	Tag  Tag
	Body []byte
}

// appendSections appends each section as its tag, its length and its content. A section without content is removed
// again (5 is the size of the tag and the length), because Read refuses an empty one.
func appendSections(dst []byte, sections []Section) []byte {
	for _, s := range sections {
		at := len(dst)
		if dst = AppendPart(append(dst, uint8(s.Tag)), s.Save); len(dst) == at+5 {
			dst = dst[:at]
		}
	}
	return dst
}

// sections decodes the rest of a body: at least one section, none empty, in ascending order of their tags.
func (c *Reader) sections() (list []StoredSection) {
	for last := Tag(0); !c.Bad && (len(c.Rest) > 0 || last == 0); {
		s := StoredSection{Tag: Tag(c.U8()), Body: c.Part()}
		c.Bad = c.Bad || s.Tag <= last || len(s.Body) == 0
		list, last = append(list, s), s.Tag
	}
	return list
}

// RestoreSections passes each stored section to its owner. Skipping an unknown one would lose state, so it is an error.
func RestoreSections(stored []StoredSection, sections []Section) error {
	for _, s := range stored {
		for len(sections) > 0 && sections[0].Tag < s.Tag {
			sections = sections[1:]
		}
		if len(sections) == 0 || sections[0].Tag != s.Tag {
			return fmt.Errorf("%w: %w: unknown section %d", sealed.ErrNewer, ErrFormat, s.Tag)
		}
		if err := sections[0].Restore(s.Body); err != nil {
			return fmt.Errorf("section %d: %w", s.Tag, err)
		}
	}
	return nil
}

// AppendTail ends the body of a checkpoint with its optional parts: the last TRIM record and the sections. The version
// in the body's first byte says which of them follow, because versionTrimmed needs the record and versionSectioned
// needs a section.
func AppendTail(body []byte, trim protocol.TrimRecord, sections []Section) []byte {
	dated := len(body)
	if trim == (protocol.TrimRecord{}) {
		body = binary.BigEndian.AppendUint32(body, 0)
	} else {
		body[0] = versionTrimmed
		body = AppendPart(body, trim.AppendTo)
	}
	trimmed := len(body)
	if body = appendSections(body, sections); len(body) > trimmed {
		body[0] = versionSectioned
	} else if body[0] == VersionDated {
		// That version has no place for a TRIM record, so the empty one is taken off again.
		body = body[:dated]
	}
	return body
}
