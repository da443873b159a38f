package backupstore

import (
	"runtime/debug"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestUploadsShrinkWithTheMemoryLimit(t *testing.T) {
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(-1))
	for limit, want := range map[int64]int{2 * Memory: uploadBytes, Memory / 2: uploadBytes / 2, Memory / 16: maxData} {
		debug.SetMemoryLimit(limit)
		require.Equal(t, want, newUploader(nil).maxBytes)
	}
}
