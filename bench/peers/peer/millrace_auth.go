package peer

import (
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"

	"github.com/millrace-mq/millrace/client"
)

// Authenticated is millrace with auth = on. Its clients log in as a user who has no role, and one rule for the topic.
var Authenticated = Maker{Name: "millrace auth", New: func() Peer { return authenticated{newMillrace()} }}

type authenticated struct{ *millracePeer }

func (p authenticated) Start(level Level, dir string) (*Process, error) {
	password, file := rand.Text(), filepath.Join(dir, "password")
	if err := os.WriteFile(file, []byte(password), 0o600); err != nil {
		return nil, err
	}
	for _, args := range [][]string{
		{"user", "add", "admin", "--role", "admin", "--new-password", file},
		{"user", "add", "app", "--new-password", file},
		{"acl", "add", "app", "create,write,describe", "topic:" + millraceTopic},
	} {
		if out, err := exec.Command(Program(p.binary), append(args, "--data-dir", filepath.Join(dir, "data"))...).CombinedOutput(); err != nil {
			return nil, fmt.Errorf("%s: %w: %s", args, err, out)
		}
	}
	p.env, p.login = []string{"MILLRACE_AUTH=on"}, client.User("app", password)
	return p.millracePeer.Start(level, dir)
}
