package clustertest

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"io"
	"os"
	"path"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/millrace-mq/millrace/storage/sealed"
	"github.com/millrace-mq/millrace/storage/vfs"
)

// PackDisk writes the files of a node that is not running to a compressed tar archive.
func PackDisk(t *testing.T, disk vfs.FS, file string) {
	var packed bytes.Buffer
	zipped := gzip.NewWriter(&packed)
	archive := tar.NewWriter(zipped)
	pack(t, archive, disk, ".")
	require.NoError(t, archive.Close())
	require.NoError(t, zipped.Close())
	require.NoError(t, os.WriteFile(file, packed.Bytes(), 0o644))
}

func pack(t *testing.T, archive *tar.Writer, disk vfs.FS, dir string) {
	entries, err := disk.ReadDir(dir)
	require.NoError(t, err)
	for _, e := range entries {
		name := path.Join(dir, e.Name)
		if e.Dir {
			pack(t, archive, disk, name)
			continue
		}
		content, err := sealed.ReadFile(disk, name)
		require.NoError(t, err)
		require.NoError(t, archive.WriteHeader(&tar.Header{Name: name, Mode: 0o600, Size: e.Size}))
		_, err = archive.Write(content)
		require.NoError(t, err)
	}
}

// UnpackDisk returns a disk with the files that PackDisk has written.
func UnpackDisk(t *testing.T, file string) *vfs.Mem {
	packed, err := os.ReadFile(file)
	require.NoError(t, err)
	zipped, err := gzip.NewReader(bytes.NewReader(packed))
	require.NoError(t, err)
	disk, archive := vfs.NewMem(), tar.NewReader(zipped)
	for {
		header, err := archive.Next()
		if err == io.EOF {
			return disk
		}
		require.NoError(t, err)
		content, err := io.ReadAll(archive)
		require.NoError(t, err)
		require.NoError(t, disk.MkdirAll(path.Dir(header.Name)))
		require.NoError(t, sealed.WriteFile(disk, header.Name, content))
	}
}
