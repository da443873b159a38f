package cli

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"slices"

	"github.com/millrace-mq/millrace/internal/platform"
	"github.com/millrace-mq/millrace/internal/textfile"
)

// This file stores contexts: named broker addresses with their credentials.
//
// A file is one JSON object,
//
//	{"current":"prod","previous":"dev","contexts":{"prod":{"addr":"h:7654","token_file":"/…"},"dev":{"addr":"h:7654"}}}
//
// Secrets are in separate files, which it names. Only its owner may read it.

// NamedContext describes how to connect to a broker. Empty fields are unset.
type NamedContext struct {
	Addr         string `json:"addr"`
	User         string `json:"user,omitempty"`
	PasswordFile string `json:"password_file,omitempty"`
	TokenFile    string `json:"token_file,omitempty"`
	TLSCA        string `json:"tls_ca,omitempty"`
	TLSCert      string `json:"tls_cert,omitempty"`
	TLSKey       string `json:"tls_key,omitempty"`
}

// ContextBook holds a user's contexts. The zero ContextBook has none.
type ContextBook struct {
	Current  string                  `json:"current,omitempty"`  // the one in use; empty = none
	Previous string                  `json:"previous,omitempty"` // the one before
	Contexts map[string]NamedContext `json:"contexts"`
}

// Limits of a file.
const (
	MaxContextsSize = 1 << 20 // bytes
	MaxContexts     = 1000
	maxName         = 64 // bytes
)

// Errors of files and names.
var (
	ErrContextsExposed = errors.New("others may read or change it")
	ErrContextFormat   = errors.New("not a contexts file")
	ErrContextName     = errors.New("invalid context name")
)

var goodName = regexp.MustCompile(`^[A-Za-z0-9_][A-Za-z0-9_.-]*$`)

// ValidContextName accepts 1 to 64 letters, digits, _, . and -, not starting with . or -.
//
// Errors: ErrContextName.
func ValidContextName(name string) error {
	if len(name) > maxName || !goodName.MatchString(name) {
		return fmt.Errorf("%w: %q: use 1 to %d letters, digits, _ . or -, not starting with . or -", ErrContextName, name, maxName)
	}
	return nil
}

// ContextsPath returns millrace/contexts.json in XDG_CONFIG_HOME, by default $HOME/.config. Relative paths are ignored, as the
// XDG Base Directory Specification 0.8 requires. It returns "" if there is no such directory.
func ContextsPath(getenv func(name, otherwise string) string) string {
	dir := getenv("XDG_CONFIG_HOME", "")
	if !filepath.IsAbs(dir) {
		home := getenv("HOME", getenv("USERPROFILE", "")) // Windows sets only the second
		if !filepath.IsAbs(home) {
			return ""
		}
		dir = filepath.Join(home, ".config")
	}
	return filepath.Join(dir, "millrace", "contexts.json")
}

// ReadContexts returns the contexts in a file, or none if it does not exist.
//
// Errors: ErrContextsExposed if others can access the file; ErrContextFormat; those of the file.
func ReadContexts(path string) (*ContextBook, error) {
	if path == "" {
		return &ContextBook{}, nil
	}
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return &ContextBook{}, nil
	}
	if err != nil {
		return nil, err
	}
	defer f.Close() // opened read-only
	info, err := f.Stat()
	if err != nil {
		return nil, err
	}
	if mode := info.Mode().Perm(); platform.OthersHaveAccess(mode) {
		return nil, fmt.Errorf("%s has mode %04o: %w; chmod 600 %s", path, mode, ErrContextsExposed, path)
	}
	text, err := io.ReadAll(io.LimitReader(f, MaxContextsSize+1))
	if err != nil {
		return nil, err
	}
	b, err := DecodeContexts(text)
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return b, nil
}

// DecodeContexts reads the contents of a file.
//
// Errors: ErrContextFormat, ErrContextName.
func DecodeContexts(text []byte) (*ContextBook, error) {
	if len(text) > MaxContextsSize {
		return nil, fmt.Errorf("%w: more than %d bytes", ErrContextFormat, MaxContextsSize)
	}
	d := json.NewDecoder(bytes.NewReader(textfile.Decode(text)))
	d.DisallowUnknownFields()
	b := &ContextBook{}
	if err := d.Decode(b); err != nil {
		return nil, fmt.Errorf("%w: %w", ErrContextFormat, err)
	}
	if _, err := d.Token(); err != io.EOF {
		return nil, fmt.Errorf("%w: data after the JSON object", ErrContextFormat)
	}
	if len(b.Contexts) > MaxContexts {
		return nil, fmt.Errorf("%w: %d contexts, at most %d", ErrContextFormat, len(b.Contexts), MaxContexts)
	}
	for name, c := range b.Contexts {
		if err := ValidContextName(name); err != nil {
			return nil, err
		}
		if c.Addr == "" {
			return nil, fmt.Errorf("%w: context %s has no addr", ErrContextFormat, name)
		}
	}
	return b, nil
}

// Write replaces the file atomically and durably, and creates its directory if necessary.
//
// Errors: ErrContextFormat if a limit is exceeded; those of the file.
func (b *ContextBook) Write(path string) (err error) {
	text, err := json.MarshalIndent(b, "", "  ")
	if err != nil {
		return err
	}
	text = append(text, '\n')
	if len(b.Contexts) > MaxContexts || len(text) > MaxContextsSize {
		return fmt.Errorf("%w: %d contexts in %d bytes, at most %d in %d", ErrContextFormat, len(b.Contexts), len(text), MaxContexts, MaxContextsSize)
	}
	dir := filepath.Dir(path)
	if err := os.MkdirAll(dir, 0o700); err != nil {
		return err
	}
	f, err := os.CreateTemp(dir, "contexts-*.tmp") // mode 0600
	if err != nil {
		return err
	}
	_, err = f.Write(text)
	err = errors.Join(err, f.Sync(), f.Close())
	if err == nil {
		err = os.Rename(f.Name(), path)
	}
	if err != nil {
		return errors.Join(err, os.Remove(f.Name()))
	}
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(platform.SyncDir(d), d.Close())
}

// Names returns the sorted context names.
func (b *ContextBook) Names() []string { return slices.Sorted(maps.Keys(b.Contexts)) }

// Use sets the current context.
func (b *ContextBook) Use(name string) {
	if name != b.Current {
		b.Previous, b.Current = b.Current, name
	}
}

// Remove deletes a context, and clears Current and Previous if they name it.
func (b *ContextBook) Remove(name string) {
	delete(b.Contexts, name)
	if b.Current == name {
		b.Current = ""
	}
	if b.Previous == name {
		b.Previous = ""
	}
}
