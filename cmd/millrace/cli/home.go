package cli

import (
	"flag"
	"os"
	"path/filepath"
	"strings"
)

// expandHome expands a leading ~, which shells leave alone in --flag=~/file. A file that exists under the literal
// name is used as it is. Variables are left to the shell, so a $ in the name stays literal.
func (c *Call) expandHome(path string) string {
	home := c.Getenv("HOME", c.Getenv("USERPROFILE", ""))
	if home == "" || path != "~" && !strings.HasPrefix(path, "~/") {
		return path
	}
	if _, err := os.Lstat(path); err == nil {
		return path
	}
	return filepath.Join(home, path[1:])
}

// pathFlag is a flag whose values go through expandHome.
type pathFlag struct {
	flag.Value
	call *Call
}

// Set passes the expanded path on.
func (p pathFlag) Set(path string) error { return p.Value.Set(p.call.expandHome(path)) }

// expandHomeIn makes a flag expand ~ if its usage calls its value `FILE`, `DIR` or `DIRECTORY`. Data directories are
// excluded: they follow the rules of storage.data_dir, which keep a literal path only if it holds a broker's data.
func (c *Call) expandHomeIn(f *flag.Flag) {
	if f.Name == "data" || f.Name == "data-dir" {
		return
	}
	switch value, _ := flag.UnquoteUsage(f); value {
	case "FILE", "DIR", "DIRECTORY":
		f.Value = pathFlag{f.Value, c}
	}
}
