package console

import (
	"io/fs"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func request(method, target, etag string) *httptest.ResponseRecorder {
	w, r := httptest.NewRecorder(), httptest.NewRequest(method, target, nil)
	r.Header.Set("If-None-Match", etag)
	Handler().ServeHTTP(w, r)
	return w
}

func TestEveryAssetIsServedWithItsTypeAndThePolicy(t *testing.T) {
	total := 0
	require.NoError(t, fs.WalkDir(assets, "assets", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		target := strings.TrimPrefix(name, "assets")
		w := request(http.MethodGet, target, "")
		require.Equal(t, http.StatusOK, w.Code, name)
		require.NotEmpty(t, w.Header().Get("Content-Type"), name)
		require.Equal(t, policy, w.Header().Get("Content-Security-Policy"), name)
		require.Equal(t, http.StatusNotModified, request(http.MethodGet, target, w.Header().Get("ETag")).Code, name)
		total += w.Body.Len()
		return nil
	}))
	require.Less(t, total, 300_000)
	require.Contains(t, request(http.MethodGet, "/", "").Body.String(), "<title>millrace</title>")
}

func TestOtherPathsAndMethodsAreRefused(t *testing.T) {
	for _, target := range []string{"/pages", "/pages/", "/../console.go", "/missing.js"} {
		require.Equal(t, http.StatusNotFound, request(http.MethodGet, target, "").Code, target)
	}
	require.Equal(t, http.StatusMethodNotAllowed, request(http.MethodPost, "/", "").Code)
}
