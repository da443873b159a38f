package sqs

import (
	"fmt"
	"os"
	"strings"
	"sync/atomic"

	"github.com/millrace-mq/millrace/internal/textfile"
)

// minSecret is the length of the shortest secret. Anyone who sees one request can try secrets against its signature.
const minSecret = 16

// Keys is the file of access keys. It is safe for concurrent use.
type Keys struct {
	path  string
	byID  atomic.Pointer[map[string]*accessKey]
	empty bool // the file had no keys when reload last parsed it
}

// keyLine is one line of the file.
type keyLine struct{ id, secret, token string }

// accessKey is a key with the state of its requests.
type accessKey struct {
	keyLine
	signing  atomic.Pointer[signingKey] // of the last valid request
	inflight atomic.Int64               // bytes that its requests have reserved
}

// LoadKeys reads a file with one key on each line: its ID, its secret, and a millrace token or USER:PASSWORD,
// separated by white space.
func LoadKeys(path string) (*Keys, error) {
	k := &Keys{path: path}
	k.byID.Store(&map[string]*accessKey{})
	if _, err := k.reload(); err != nil {
		return nil, err
	}
	if k.empty {
		return nil, fmt.Errorf("%s has no access keys", path)
	}
	return k, nil
}

func (k *Keys) find(id string) *accessKey { return (*k.byID.Load())[id] }

// reload reads the file of access keys again, and reports whether the keys have changed. An unchanged key keeps its
// state. After an error the keys stay as they were, and no error quotes the file, which has secrets. A file that has
// become empty may be in the middle of being rewritten, so it takes effect only if it is still empty at the next call.
func (k *Keys) reload() (changed bool, err error) {
	data, err := os.ReadFile(k.path)
	if err != nil {
		return false, err
	}
	keys := map[string]*accessKey{}
	for i, line := range textfile.Lines(textfile.Decode(data)) {
		// A byte order mark is invisible and no white space, so it would otherwise become part of a field.
		fields := strings.Fields(strings.ReplaceAll(line, "\ufeff", ""))
		if len(fields) == 0 || fields[0][0] == '#' {
			continue
		}
		problem := ""
		switch {
		case len(fields) < 3 || len(fields) > 3 && fields[3][0] != '#':
			problem = "write an access key ID, a secret, and a token or USER:PASSWORD, separated by spaces"
		case !isToken(fields[0], maxToken, "-_."):
			problem = "an access key ID has at most 128 letters, digits, hyphens, underscores and periods"
		case len(fields[1]) < minSecret:
			problem = fmt.Sprintf("a secret has at least %d characters", minSecret)
		case keys[fields[0]] != nil:
			problem = "the access key ID is on an earlier line too"
		}
		if problem != "" {
			return false, fmt.Errorf("%s:%d: %s", k.path, i+1, problem)
		}
		key := &accessKey{keyLine: keyLine{fields[0], fields[1], fields[2]}}
		if old := k.find(key.id); old != nil && old.keyLine == key.keyLine {
			key = old
		} else {
			changed = true
		}
		keys[key.id] = key
	}
	wasEmpty := k.empty
	// A file that has just become empty may be in the middle of being rewritten, so the keys stay for now.
	if k.empty = len(keys) == 0; k.empty && !wasEmpty {
		return false, nil
	}
	// Install the keys. A different count shows that a key was removed.
	return len(*k.byID.Swap(&keys)) != len(keys) || changed, nil
}
