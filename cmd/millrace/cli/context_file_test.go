package cli

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

func TestFileIsPrivateToItsOwner(t *testing.T) {
	path := filepath.Join(t.TempDir(), "a", "contexts.json")
	b, err := ReadContexts(path)
	require.NoError(t, err)
	require.Empty(t, b.Contexts)
	want := &ContextBook{Current: "prod", Contexts: map[string]NamedContext{"prod": {Addr: "h:1", TokenFile: "/t"}}}
	require.NoError(t, want.Write(path))
	info, err := os.Stat(path)
	require.NoError(t, err)
	require.Equal(t, os.FileMode(0o600), info.Mode().Perm())
	got, err := ReadContexts(path)
	require.NoError(t, err)
	require.Equal(t, want, got)
	for _, mode := range []os.FileMode{0o640, 0o604, 0o620, 0o610} {
		require.NoError(t, os.Chmod(path, mode))
		_, err = ReadContexts(path)
		require.ErrorIs(t, err, ErrContextsExposed, "%o", mode)
	}
	left, err := filepath.Glob(filepath.Join(filepath.Dir(path), "*.tmp"))
	require.NoError(t, err)
	require.Empty(t, left)
}

func TestInvalidContextFilesAreRefused(t *testing.T) {
	for text, want := range map[string]error{
		``:                                     ErrContextFormat,
		`{} {}`:                                ErrContextFormat,
		`{"contexts":{"a":{"addr":""}}}`:       ErrContextFormat,
		`{"contexts":{"a":{"password":"p"}}}`:  ErrContextFormat,
		`{"contexts":{"../a":{"addr":"h:1"}}}`: ErrContextName,
		`{"contexts":{"-":{"addr":"h:1"}}}`:    ErrContextName,
		`{"contexts":{"a":{"addr":"h:1"}}}` + "\n": nil,
	} {
		_, err := DecodeContexts([]byte(text))
		require.ErrorIs(t, err, want, text)
	}
	_, err := DecodeContexts(make([]byte, MaxContextsSize+1))
	require.ErrorContains(t, err, "more than")
}

func TestUseRemembersThePreviousContext(t *testing.T) {
	b := &ContextBook{Contexts: map[string]NamedContext{"a": {}, "b": {}}}
	b.Use("a")
	b.Use("b")
	b.Use("b")
	require.Equal(t, []string{"b", "a"}, []string{b.Current, b.Previous})
	b.Use(b.Previous)
	require.Equal(t, []string{"a", "b"}, []string{b.Current, b.Previous})
	b.Remove("b")
	b.Remove("a")
	require.Equal(t, &ContextBook{Contexts: map[string]NamedContext{}}, b)
}

func TestPathFollowsTheXDGDirectories(t *testing.T) {
	for _, test := range []struct{ xdg, home, want string }{
		{"/x", "/h", "/x/millrace/contexts.json"},
		{"", "/h", "/h/.config/millrace/contexts.json"},
		{"relative", "/h", "/h/.config/millrace/contexts.json"},
		{"", "", ""},
	} {
		got := ContextsPath(func(name, _ string) string {
			return map[string]string{"XDG_CONFIG_HOME": test.xdg, "HOME": test.home}[name]
		})
		require.Equal(t, test.want, got)
	}
}

func FuzzDecode(f *testing.F) {
	f.Add([]byte(`{"current":"a","contexts":{"a":{"addr":"h:1"}}}`))
	f.Fuzz(func(t *testing.T, text []byte) {
		b, err := DecodeContexts(text)
		if err != nil {
			return
		}
		for _, name := range b.Names() {
			require.NoError(t, ValidContextName(name))
		}
	})
}

func TestFileWithAByteOrderMarkIsRead(t *testing.T) {
	const text = `{"contexts":{"a":{"addr":"h:1"}}}`
	for _, contents := range []string{"\ufeff" + text, "\xfe\xff\x00" + strings.Join(strings.Split(text, ""), "\x00")} {
		b, err := DecodeContexts([]byte(contents))
		require.NoError(t, err)
		require.Equal(t, "h:1", b.Contexts["a"].Addr)
	}
}
