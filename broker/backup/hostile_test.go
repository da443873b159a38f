package backup

import (
	"archive/tar"
	"bytes"
	"context"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"os"
	"path"
	"path/filepath"
	"strings"
	"testing"
	"testing/iotest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/broker/backup/backupfile"
	"github.com/millrace-mq/millrace/cmd/millrace/cli"
	"github.com/millrace-mq/millrace/storage/checkpointfile"
)

// piece is an entry of a test backup file.
type piece struct {
	tar.Header
	body []byte
}

// pieces returns the entries of a backup file.
func pieces(t testing.TB, archive []byte) (list []piece) {
	t.Helper()
	r := tar.NewReader(bytes.NewReader(archive))
	for {
		h, err := r.Next()
		if errors.Is(err, io.EOF) {
			return list
		}
		require.NoError(t, err)
		body, err := io.ReadAll(r)
		require.NoError(t, err)
		list = append(list, piece{*h, body})
	}
}

// packed builds a backup file. With told, its contents list matches the pieces, so that only the injected defect can
// cause a refusal.
func packed(t testing.TB, list []piece, told bool) []byte {
	t.Helper()
	var out, contents bytes.Buffer
	w := tar.NewWriter(&out)
	var total backupfile.TotalLine
	add := func(l backupfile.Line) {
		text, err := cli.MarshalLine(l)
		require.NoError(t, err)
		contents.Write(text)
	}
	for _, p := range list {
		if p.Name == backupfile.ContentsName && told {
			for text := range bytes.Lines(p.body) {
				var l backupfile.Line
				require.NoError(t, json.Unmarshal(text, &l))
				if l.File == nil && l.Total == nil {
					add(l)
				}
			}
			add(backupfile.Line{Total: &total})
			p.body = contents.Bytes()
		} else {
			sum := sha256.Sum256(p.body)
			add(backupfile.Line{File: &backupfile.FileLine{Name: p.Name, Size: int64(len(p.body)), SHA256: hex.EncodeToString(sum[:])}})
			total.Files++
			total.Bytes += int64(len(p.body))
		}
		p.Size = int64(len(p.body))
		if p.Typeflag != tar.TypeReg {
			p.Size = 0
		}
		require.NoError(t, w.WriteHeader(&p.Header))
		if p.Size > 0 {
			_, err := w.Write(p.body)
			require.NoError(t, err)
		}
	}
	require.NoError(t, w.Close())
	return out.Bytes()
}

// sound returns a valid backup file.
func sound(t *testing.T) []byte {
	t.Helper()
	l := startLog(t)
	l.append(20)
	require.NoError(t, l.log.SaveChunkedCheckpoint(l.log.Written().Index, []byte("x"), nil, checkpointfile.ChunkBytes))
	archive, _, err := backUp(t, l.disk, func() time.Time { return time.Unix(0, l.now()) }, false)
	require.NoError(t, err)
	return archive
}

// at finds the piece whose name ends with suffix.
func at(t *testing.T, list []piece, suffix string) int {
	t.Helper()
	for i := range list {
		if strings.HasSuffix(list[i].Name, suffix) {
			return i
		}
	}
	require.Fail(t, suffix)
	return -1
}

const someTopic = "topics/t.00000000000000aa/"

// hostile describes a corruption of a backup file and the expected error.
var hostile = map[string]struct {
	say    string
	change func(t *testing.T, list []piece) []piece
}{
	"a step upwards":                {"not a data directory file", named("../evil")},
	"a step upwards inside":         {"not a partition file", named(someTopic + "0/../../../../evil")},
	"a step upwards as a topic":     {"not a topic directory", named("topics/../evil")},
	"an absolute path":              {"not a data directory file", named("/etc/cron.d/evil")},
	"a lock":                        {"not a data directory file", named("LOCK")},
	"a node":                        {"not a data directory file", named("NODE")},
	"another file":                  {"not a partition file", named(someTopic + "0/run.sh")},
	"another file of a topic":       {"not a topic file", named(someTopic + "NOTES")},
	"a hidden file put aside":       {"not a partition file", named(someTopic + "0/quarantine/.ssh")},
	"a directory put aside":         {"not a partition file", named(someTopic + "0/archive/a/b")},
	"a bad number":                  {"not a partition", named(someTopic + "00/MANIFEST")},
	"a long name":                   {"a name of 6", named(someTopic + "0/" + strings.Repeat("x", 600))},
	"a bad id":                      {"not a topic directory", named("topics/t.1/TOPIC")},
	"a second directory":            {"appears twice, as", named("topics/t.00000000000000ab/TOPIC")},
	"a file twice":                  {"appears twice", named(someTopic + "TOPIC")},
	"a partition that is not":       {"has 1 partition, but files of partition 7", named(someTopic + "7/MANIFEST")},
	"a symbolic link":               {"is a link to", typed(tar.TypeSymlink)},
	"a hard link":                   {"is a link to", typed(tar.TypeLink)},
	"a device":                      {"not a regular file", typed(tar.TypeBlock)},
	"a pipe":                        {"not a regular file", typed(tar.TypeFifo)},
	"a directory":                   {"is a directory", typed(tar.TypeDir)},
	"no head":                       {"was not created by millrace backup", func(_ *testing.T, l []piece) []piece { return l[1:] }},
	"no contents":                   {"is truncated", func(_ *testing.T, l []piece) []piece { return l[:len(l)-1] }},
	"something behind the contents": {"unexpected data after the contents", func(_ *testing.T, l []piece) []piece { return append(l, l[1]) }},
	"no settings":                   {"t: ", without("/TOPIC")},
	"no manifest":                   {"has no MANIFEST", without("/MANIFEST")},
	"no log":                        {"would be read-only", without("-0.wal")},
	"a newer format":                {"from a newer millrace", edited(backupfile.HeadName, `"format":1`, `"format":99`)},
	"no format":                     {"format 0", edited(backupfile.HeadName, `"format":1`, `"formal":1`)},
	"no JSON":                       {"invalid character", edited(backupfile.HeadName, `{`, `[`)},
	"a newer manifest":              {"written by a newer version", edited("/MANIFEST", "millrace manifest 1", "millrace manifest 9")},
	"other settings":                {"t: ", edited("/TOPIC", `"partitions"`, `"partitionz"`)},
	"a damaged manifest":            {"checksum", edited("/MANIFEST", `"next_segment": 3`, `"next_segment": 4`)},
	"a damaged log":                 {"BAD_CHECKSUM", func(t *testing.T, l []piece) []piece { l[at(t, l, "-0.wal")].body[40] ^= 1; return l }},
	"a log cut short":               {"would be read-only", func(t *testing.T, l []piece) []piece { p := &l[at(t, l, "-2.wal")]; p.body = p.body[:100]; return l }},
	"a huge checkpoint": {"bytes, at most", func(_ *testing.T, l []piece) []piece {
		return append(l[:1:1], append([]piece{{tar.Header{Typeflag: tar.TypeReg, Name: someTopic + "0/00000000000000000001-9.idx", Mode: 0o600}, make([]byte, backupfile.MaxIndex+1)}}, l[1:]...)...)
	}},
}

// named adds an empty file of that name.
func named(name string) func(*testing.T, []piece) []piece {
	return func(_ *testing.T, l []piece) []piece {
		n := len(l) - 1
		return append(l[:n:n], piece{tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o600}, nil}, l[n])
	}
}

// typed adds an entry of another type.
func typed(flag byte) func(*testing.T, []piece) []piece {
	return func(_ *testing.T, l []piece) []piece {
		n := len(l) - 1
		return append(l[:n:n], piece{tar.Header{Typeflag: flag, Name: someTopic + "0/quarantine/x", Linkname: "/etc/passwd", Mode: 0o600}, nil}, l[n])
	}
}

// without leaves a file out.
func without(suffix string) func(*testing.T, []piece) []piece {
	return func(t *testing.T, l []piece) []piece {
		i := at(t, l, suffix)
		return append(l[:i:i], l[i+1:]...)
	}
}

// edited changes a text in a file.
func edited(suffix, from, to string) func(*testing.T, []piece) []piece {
	return func(t *testing.T, l []piece) []piece {
		p := &l[at(t, l, suffix)]
		require.Contains(t, string(p.body), from)
		p.body = bytes.Replace(p.body, []byte(from), []byte(to), 1)
		return l
	}
}

// Guarantee: damage in a backup or its source is reported.
func TestHostileArchivesAreRefusedAndLeaveNothing(t *testing.T) {
	whole := sound(t)
	for name, c := range hostile {
		t.Run(name, func(t *testing.T) {
			refusedWith(t, c.say, packed(t, c.change(t, pieces(t, whole)), true))
		})
	}
	list := pieces(t, whole)
	require.Equal(t, whole, packed(t, list, false), "the tests make archives as backup does")
}

// refusedWith restores a backup file, which must be refused: into a new directory, and into an empty one.
func refusedWith(t *testing.T, say string, archive []byte) {
	t.Helper()
	top := t.TempDir()
	empty := filepath.Join(top, "empty")
	require.NoError(t, os.Mkdir(empty, 0o700))
	for _, dir := range []string{filepath.Join(top, "new", "dir"), empty} {
		got := run(context.Background(), bytes.NewReader(archive), "restore", "-", dir)
		require.NotEqual(t, cli.ExitOK, got.code)
		require.Contains(t, got.stderr, say)
	}
	left, err := os.ReadDir(empty)
	require.NoError(t, err)
	require.Empty(t, left)
	left, err = os.ReadDir(top)
	require.NoError(t, err)
	require.Len(t, left, 1, "%v", left)
}

// Guarantee: damage in a backup or its source is reported.
func TestArchiveWithWrongContentsListIsRefused(t *testing.T) {
	whole := sound(t)
	for name, c := range map[string]struct {
		say    string
		change func(t *testing.T, list []piece) []piece
	}{
		"a flipped bit": {"its SHA-256 is", func(t *testing.T, l []piece) []piece { l[at(t, l, "-0.wal")].body[9] ^= 1; return l }},
		"a longer file": {"bytes, expected", func(t *testing.T, l []piece) []piece {
			p := &l[at(t, l, "-0.wal")]
			p.body = append(p.body, 0)
			return l
		}},
		"a missing file":  {", expected \"", without("-0.idx")},
		"a file too many": {"it has 10 files", named(someTopic + "0/quarantine/x")},
		"another order":   {", expected \"", func(_ *testing.T, l []piece) []piece { l[1], l[2] = l[2], l[1]; return l }},
		"other totals":    {"but lists", edited(backupfile.ContentsName, `"total":{"files":`, `"total":{"files":1`)},
		"no totals":       {"is truncated", edited(backupfile.ContentsName, `"total"`, `"partition"`)},
		"no such line":    {"invalid line", edited(backupfile.ContentsName, `"file"`, `"fire"`)},
		"a long line": {"has a line of more than", func(t *testing.T, l []piece) []piece {
			l[len(l)-1].body = append([]byte(`{"file":{"name":"`+strings.Repeat("x", backupfile.MaxLine)+`"}}`+"\n"), l[len(l)-1].body...)
			return l
		}},
		"another end": {"the archive says", edited(backupfile.ContentsName, `"end":20`, `"end":21`)},
	} {
		t.Run(name, func(t *testing.T) { refusedWith(t, c.say, packed(t, c.change(t, pieces(t, whole)), false)) })
	}
}

// Guarantee: damage in a backup or its source is reported.
func TestTruncatedArchiveIsRefused(t *testing.T) {
	whole := sound(t)
	end := bytes.Index(whole, []byte(`{"total"`))
	for n := 0; n < end; n += 97 {
		_, _, err := unpack(t, whole[:n], false)
		require.Error(t, err, n)
		var refusal *Error
		require.ErrorAs(t, err, &refusal, n)
		require.Equal(t, Damaged, refusal.Class, "%d: %v", n, err)
	}
}

func TestAFailedReadIsNotReportedAsDamage(t *testing.T) {
	whole := sound(t)
	failure := errors.New("the upload has stopped")
	skip := func(backupfile.Place, string, int64, io.Reader) error { return nil }
	for n := 0; n < len(whole); n += 97 {
		input := io.MultiReader(bytes.NewReader(whole[:n]), iotest.ErrReader(failure))
		_, err := backupfile.Read(t.Context(), input, skip)
		require.ErrorIs(t, err, failure, "after %d of %d bytes", n, len(whole))
		require.NotErrorIs(t, err, backupfile.ErrRefused, "after %d of %d bytes", n, len(whole))
	}
}

func TestASparseFileIsRefused(t *testing.T) {
	list := pieces(t, sound(t))
	p := &list[at(t, list, "-0.wal")]
	var out bytes.Buffer
	// package tar writes no such file, so the records get their names afterwards.
	p.Format = tar.FormatPAX
	p.PAXRecords = map[string]string{"GNX.sparse.major": "1", "GNX.sparse.minor": "0", "GNX.sparse.realsize": "4000000000", "GNX.sparse.name": p.Name}
	p.body = append([]byte("1\n0\n1\n"), p.body...)
	out.Write(bytes.ReplaceAll(packed(t, list, false), []byte("GNX.sparse"), []byte("GNU.sparse")))
	_, _, err := unpack(t, out.Bytes(), false)
	require.ErrorContains(t, err, "is sparse")
}

func TestLayoutAcceptsEveryDataDirectoryFile(t *testing.T) {
	for name, k := range map[string]backupfile.Kind{
		someTopic + "TOPIC":                                          backupfile.KindTopic,
		someTopic + "0/MANIFEST":                                     backupfile.KindManifest,
		someTopic + "0/ARCHIVE":                                      backupfile.KindArchive,
		someTopic + "12/00000000000000000000-3.wal":                  backupfile.KindLog,
		someTopic + "12/00000000000000000000-3.idx":                  backupfile.KindIndex,
		someTopic + "0/00000000000000000009.state":                   backupfile.KindState,
		someTopic + "0/quarantine/00000000000000000000-3.wal.9.torn": backupfile.KindAside,
		someTopic + "0/archive/00000000000000000000-3.wal":           backupfile.KindLog,
	} {
		p, err := backupfile.PlaceOf(name)
		require.NoError(t, err)
		require.Equal(t, k, p.Kind, name)
		require.Equal(t, "t", p.Topic)
	}
}

// FuzzReadArchive checks that the reader terminates on any input, and yields only unique paths inside a data directory.
func FuzzReadArchive(f *testing.F) {
	f.Add([]byte{})
	f.Add(packed(f, []piece{
		{tar.Header{Typeflag: tar.TypeReg, Name: backupfile.HeadName, Mode: 0o600}, []byte(`{"format":1}`)},
		{tar.Header{Typeflag: tar.TypeReg, Name: someTopic + "TOPIC", Mode: 0o600}, []byte("x")},
		{tar.Header{Typeflag: tar.TypeReg, Name: someTopic + "0/00000000000000000000-0.wal", Mode: 0o600}, []byte("y")},
		{tar.Header{Typeflag: tar.TypeReg, Name: backupfile.ContentsName, Mode: 0o600}, nil},
	}, true))
	f.Fuzz(func(t *testing.T, archive []byte) {
		seen := map[string]bool{}
		got, err := backupfile.Read(context.Background(), bytes.NewReader(archive), func(p backupfile.Place, name string, size int64, body io.Reader) error {
			if seen[name] || path.Clean(name) != name || !filepath.IsLocal(name) || !strings.HasPrefix(name, "topics/") || p.Kind == 0 {
				return fmt.Errorf("handed over: %q", name)
			}
			seen[name] = true
			n, err := io.Copy(io.Discard, body)
			if err == nil && n != size {
				panic(fmt.Sprintf("%q has %d bytes of %d", name, n, size))
			}
			return err
		})
		if err != nil && strings.Contains(err.Error(), "handed over") {
			t.Fatal(err)
		}
		if err == nil && got.Total.Files != len(seen)+1 {
			t.Fatalf("%d files of %d", len(seen), got.Total.Files)
		}
	})
}
