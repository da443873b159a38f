package textfile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
)

// MaxFileBytes is the limit for a file of keys, certificates or settings that has no limit of its own.
const MaxFileBytes = 16 << 20

// ReadFile is os.ReadFile for at most limit bytes. Unlike a check of the file's size, it also limits pipes and devices.
func ReadFile(name string, limit int) ([]byte, error) {
	f, err := os.Open(name)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadAll(name, f, limit)
}

// ReadAll is io.ReadAll for at most limit bytes. Refusing more takes about that much memory. name is for the error.
func ReadAll(name string, r io.Reader, limit int) ([]byte, error) {
	const firstPiece, largestPiece = 4 << 10, 1 << 20
	var pieces [][]byte
	for size := 0; size <= limit; {
		piece := bytes.NewBuffer(make([]byte, 0, min(max(size, firstPiece), largestPiece)+bytes.MinRead))
		n, err := io.CopyN(piece, r, int64(min(piece.Cap()-bytes.MinRead, limit+1-size)))
		pieces, size = append(pieces, piece.Bytes()), size+int(n)
		if errors.Is(err, io.EOF) {
			return bytes.Join(pieces, nil), nil
		}
		if err != nil {
			return nil, err
		}
	}
	return nil, fmt.Errorf("%s is larger than the limit of %d bytes", name, limit)
}
