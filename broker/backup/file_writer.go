package backup

import (
	"archive/tar"
	"bufio"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"hash"
	"io"
	"time"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/internal/concurrent"
)

// writer writes a backup file: head, files, contents.
//
// Ownership: one goroutine.
type writer struct {
	// immutable
	tar   *tar.Writer
	when  time.Time
	pace  *concurrent.Pace
	moved func(n int64) // called after each write

	// of the file being written
	name string
	size int64
	left int64
	sum  hash.Hash
	out  *bufio.Writer // writes to sum and tar

	contents []backupfile.Line
	total    backupfile.TotalLine
}

// copyBytes is how much of a file is handled at a time.
const copyBytes = 256 << 10

func newWriter(w io.Writer, when time.Time, p *concurrent.Pace, moved func(int64)) *writer {
	return &writer{tar: tar.NewWriter(w), when: when, pace: p, moved: moved, sum: sha256.New()}
}

// begin starts the backup file's next file, whose size tar needs in advance. What is then written goes to the backup
// file and into the file's SHA-256.
func (w *writer) begin(name string, size int64) error {
	w.name, w.size, w.left = name, size, size
	w.sum.Reset()
	if w.out == nil {
		w.out = bufio.NewWriterSize(nil, copyBytes)
	}
	w.out.Reset(io.MultiWriter(w.sum, w.tar))
	return w.tar.WriteHeader(&tar.Header{Typeflag: tar.TypeReg, Name: name, Size: size, Mode: 0o600, ModTime: w.when, Format: tar.FormatPAX})
}

// Write appends to the current file.
func (w *writer) Write(p []byte) (int, error) {
	n, err := w.out.Write(p)
	w.left -= int64(n)
	w.moved(int64(n))
	return n, err
}

// end completes the current file, and records its size and SHA-256 for the list of contents. It fails if the file did
// not get the size that begin announced.
func (w *writer) end(ctx context.Context) error {
	if err := w.out.Flush(); err != nil {
		return err
	}
	if w.left != 0 {
		return fmt.Errorf("%s: %d of %d bytes are missing", w.name, w.left, w.size)
	}
	w.contents = append(w.contents, backupfile.Line{File: &backupfile.FileLine{Name: w.name, Size: w.size, SHA256: hex.EncodeToString(w.sum.Sum(nil))}})
	w.total.Files++
	w.total.Bytes += w.size
	return w.pace.Wait(ctx, 0)
}

// file writes a whole file.
func (w *writer) file(ctx context.Context, name string, body []byte) error {
	err := w.begin(name, int64(len(body)))
	if err == nil {
		_, err = w.Write(body)
	}
	if err == nil {
		err = w.end(ctx)
	}
	return err
}

// copyRange copies n bytes at pos of r into the current file without verifying them, no faster than --rate allows.
func (w *writer) copyRange(ctx context.Context, r io.ReaderAt, pos, n int64) error {
	buf := make([]byte, min(n, copyBytes))
	for n > 0 {
		m, err := r.ReadAt(buf[:min(n, int64(len(buf)))], pos)
		if m == 0 && err != nil {
			return err
		}
		if _, err := w.Write(buf[:m]); err != nil {
			return err
		}
		pos, n = pos+int64(m), n-int64(m)
		if err := w.pace.Wait(ctx, int64(m)); err != nil {
			return err
		}
	}
	return nil
}

// finish ends the backup file with the list of contents, against which a restore checks every file.
func (w *writer) finish() error {
	text, err := jsonLines(append(w.contents, backupfile.Line{Total: &w.total})...)
	if err != nil {
		return err
	}
	if err := w.begin(backupfile.ContentsName, int64(len(text))); err != nil {
		return err
	}
	if _, err := w.tar.Write(text); err != nil {
		return err
	}
	return w.tar.Close()
}

// jsonLines encodes each value on a line.
func jsonLines[T any](values ...T) ([]byte, error) {
	var text bytes.Buffer
	encoder := json.NewEncoder(&text)
	encoder.SetEscapeHTML(false)
	for _, v := range values {
		if err := encoder.Encode(v); err != nil {
			return nil, err
		}
	}
	return text.Bytes(), nil
}
