package backupfile

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"
)

// Contents describes a backup file that has been read.
type Contents struct {
	Head       Head
	files      []FileLine
	partitions []PartitionCopy
	damage     []Damage
	Total      TotalLine
}

// Read reads a whole backup file and calls take for each file of the data directory. take need not read all of body.
// The files must not be used until Read returns nil, because corruption may be detected only at the end.
//
// Bounds: maxFiles files, whose names are kept in memory; each kind of file has a size limit. Errors: ErrRefused for a
// truncated, damaged or malicious backup file; a newer format; those of r, of take and of the context.
func Read(ctx context.Context, r io.Reader, take func(p Place, name string, size int64, body io.Reader) error) (Contents, error) {
	return read(ctx, r, nil, take)
}

// read reads a whole backup file: its head, which accept may refuse unless it is nil, then each file, which goes to
// take, and last the contents list against which the files are checked.
func read(ctx context.Context, r io.Reader, accept func(Head) error, take func(p Place, name string, size int64, body io.Reader) error) (Contents, error) {
	a := reader{tar: tar.NewReader(r), take: take, names: map[string]bool{}, topics: map[string]string{}}
	if err := a.begin(); err != nil {
		return a.got, err
	}
	if accept != nil {
		if err := accept(a.got.Head); err != nil {
			return a.got, err
		}
	}
	for {
		if err := ctx.Err(); err != nil {
			return a.got, err
		}
		h, err := a.next()
		if err != nil {
			return a.got, err
		}
		if h.Name == ContentsName {
			break
		}
		if err := a.file(h); err != nil {
			return a.got, err
		}
	}
	if err := a.contents(); err != nil {
		return a.got, err
	}
	return a.got, a.end()
}

// ErrRefused marks the error of an invalid backup file.
var ErrRefused = errors.New("archive refused")

// refuse returns the error for an invalid backup file.
func refuse(form string, args ...any) error {
	return fmt.Errorf("%w: %w", ErrRefused, fmt.Errorf(form, args...))
}

// reader reads one backup file.
type reader struct {
	// immutable
	tar  *tar.Reader
	take func(p Place, name string, size int64, body io.Reader) error

	got    Contents
	names  map[string]bool
	topics map[string]string // directory by name
}

// broken turns the tar reader's errors for a truncated or malformed backup file into ErrRefused. Other errors, such as
// a failed read, say nothing about the backup file and are returned unchanged.
func broken(err error) error {
	switch {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return refuse("it is truncated")
	case errors.Is(err, tar.ErrHeader), errors.Is(err, tar.ErrFieldTooLong):
		return refuse("%w", err)
	}
	return err
}

// next returns the header of the next entry. The backup file is untrusted, so it refuses all but regular files: a link
// could lead out of the data directory, and a sparse file could be far larger than the backup file.
func (a *reader) next() (*tar.Header, error) {
	h, err := a.tar.Next()
	if err != nil {
		return nil, broken(err)
	}
	switch h.Typeflag {
	case tar.TypeReg:
	case tar.TypeDir:
		return nil, refuse("%.100q is a directory", h.Name)
	case tar.TypeSymlink, tar.TypeLink:
		return nil, refuse("%.100q is a link to %.100q", h.Name, h.Linkname)
	default:
		return nil, refuse("%.100q is not a regular file (type %q)", h.Name, h.Typeflag)
	}
	for key := range h.PAXRecords {
		if strings.HasPrefix(key, "GNU.sparse") {
			return nil, refuse("%.100q is sparse", h.Name)
		}
	}
	return h, nil
}

// begin reads the header entry.
//
// Errors: a newer format; the input is not a millrace backup file.
func (a *reader) begin() error {
	h, err := a.next()
	if errors.Is(err, tar.ErrHeader) {
		return refuse("it is not a tar file; if it is compressed, decompress it first")
	} else if err != nil {
		return err
	}
	if h.Name != HeadName || h.Size > MaxHead {
		return refuse("it was not created by millrace backup: it begins with %.100q, %d bytes", h.Name, h.Size)
	}
	text, err := io.ReadAll(io.LimitReader(a.tar, MaxHead))
	if err != nil {
		return broken(err)
	}
	if err := json.Unmarshal(text, &a.got.Head); err != nil {
		return refuse("%s: %w", HeadName, err)
	}
	if v := a.got.Head.Format; v > NewestFormat {
		return fmt.Errorf("archive refused: it has format %d from a newer millrace; this version supports %d", v, NewestFormat)
	} else if v < 1 {
		return refuse("format %d", v)
	}
	a.note(h, sha256.Sum256(text))
	return nil
}

// note records the name, size and checksum of a file that was read, for the comparison with the contents list at the
// end of the backup file.
func (a *reader) note(h *tar.Header, sum [sha256.Size]byte) {
	a.names[h.Name] = true
	a.got.files = append(a.got.files, FileLine{h.Name, h.Size, hex.EncodeToString(sum[:])})
	a.got.Total.Files++
	a.got.Total.Bytes += h.Size
}

// file checks the name and size of one tar entry, passes its content to take, and records its checksum for the
// comparison with the contents list.
func (a *reader) file(h *tar.Header) error {
	p, err := PlaceOf(h.Name)
	switch {
	case err != nil:
		return refuse("%w", err)
	case p.Kind == KindAccess && a.got.Head.Format < accessFormat:
		return refuse("%q: not a data directory file", h.Name)
	case a.names[h.Name]:
		return refuse("%q appears twice", h.Name)
	case len(a.names) == maxFiles:
		return refuse("more than %d files", maxFiles)
	case h.Size > p.Kind.most():
		return refuse("%q has %d bytes, at most %d", h.Name, h.Size, p.Kind.most())
	}
	if dir, ok := a.topics[p.Topic]; ok && dir != p.dir {
		return refuse("topic %q appears twice, as %q and as %q", p.Topic, dir, p.dir)
	}
	a.topics[p.Topic] = p.dir
	sum := sha256.New()
	body := io.TeeReader(a.tar, sum)
	if err := a.take(p, h.Name, h.Size, &source{r: body}); err != nil {
		return err
	}
	if _, err := io.Copy(io.Discard, body); err != nil { // the checksum also needs what take has not read
		return broken(err)
	}
	a.note(h, [sha256.Size]byte(sum.Sum(nil)))
	return nil
}

// source reads the body of an entry, and reports failures as backup file errors.
type source struct{ r io.Reader }

// Read implements io.Reader.
func (s *source) Read(p []byte) (int, error) {
	n, err := s.r.Read(p)
	if err != nil && !errors.Is(err, io.EOF) {
		err = broken(err)
	}
	return n, err
}

// contents reads the contents list at the end of the backup file, and checks that it names exactly the files that were
// read, in order and with the same checksums. The list ends with the totals, which shows that the backup file is
// complete.
func (a *reader) contents() error {
	lines := bufio.NewScanner(io.LimitReader(a.tar, maxContents))
	lines.Buffer(make([]byte, 0, 4<<10), MaxLine)
	// matched counts the files that the list has named so far, and ended says that the totals have been read.
	matched, ended := 0, false
	// After a failed read, Scan still returns the incomplete line, which would look like damage.
	for lines.Scan() && lines.Err() == nil {
		var l Line
		if err := json.Unmarshal(bytes.TrimSpace(lines.Bytes()), &l); err != nil {
			return refuse("%s: %w", ContentsName, err)
		}
		switch {
		case ended:
			return refuse("%s: unexpected data after the totals", ContentsName)
		case l.File != nil && matched == len(a.got.files):
			return refuse("%.100q is missing", l.File.Name)
		case l.File != nil:
			if err := same(&a.got.files[matched], l.File); err != nil {
				return err
			}
			matched++
		case l.Partition != nil && len(a.got.partitions) < len(a.got.files):
			// These two kinds of line may not outnumber the files, which bounds the memory for an untrusted backup file.
			a.got.partitions = append(a.got.partitions, *l.Partition)
		case l.Damage != nil && len(a.got.damage) < len(a.got.files):
			a.got.damage = append(a.got.damage, *l.Damage)
		case l.Total != nil:
			ended = true
			if *l.Total != a.got.Total {
				return refuse("it has %d files with %d bytes, but lists %d with %d", a.got.Total.Files, a.got.Total.Bytes, l.Total.Files, l.Total.Bytes)
			}
		default:
			return refuse("%s: invalid line", ContentsName)
		}
	}
	switch err := lines.Err(); {
	case errors.Is(err, bufio.ErrTooLong):
		return refuse("%s has a line of more than %d bytes", ContentsName, MaxLine)
	case err != nil:
		return broken(err)
	case matched < len(a.got.files):
		return refuse("%q is not listed in its contents", a.got.files[matched].Name)
	case !ended:
		return refuse("%s is truncated", ContentsName)
	}
	return nil
}

// end checks that nothing follows the contents list.
func (a *reader) end() error {
	_, err := a.tar.Next()
	if errors.Is(err, io.EOF) {
		return nil
	}
	inputFailed := err != nil && !errors.Is(broken(err), ErrRefused)
	if inputFailed {
		return err
	}
	return refuse("unexpected data after the contents")
}

// same checks that a file that was read (got) matches its line in the backup file's contents list (want).
func same(got, want *FileLine) error {
	switch {
	case got.Name != want.Name:
		return refuse("found %q, expected %.100q", got.Name, want.Name)
	case got.Size != want.Size:
		return refuse("%q has %d bytes, expected %d", got.Name, got.Size, want.Size)
	case got.SHA256 != want.SHA256:
		return refuse("%q is damaged: its SHA-256 is %s, expected %.100s", got.Name, got.SHA256, want.SHA256)
	}
	return nil
}
