package main

import (
	"encoding/json"
	"fmt"
	"go/version"
	"maps"
	"os"
	"path/filepath"
	"strings"
)

// changedFiles returns the text of each changed or added file, by its path below GOROOT/src.
func changedFiles(goroot, goVersion string) (map[string]string, error) {
	if version.Lang(goVersion) != goRelease {
		return nil, fmt.Errorf("the changes to the runtime are for %s", goRelease)
	}
	files := maps.Clone(additions)
	for _, c := range changes {
		text, ok := files[c.file]
		if !ok {
			original, err := os.ReadFile(filepath.Join(goroot, "src", c.file))
			if err != nil {
				return nil, err
			}
			text = string(original)
		}
		if n := strings.Count(text, c.old); n != c.count {
			return nil, fmt.Errorf("%s contains %q %d times instead of %d", c.file, c.old, n, c.count)
		}
		files[c.file] = strings.ReplaceAll(text, c.old, c.new)
	}
	return files, nil
}

// writeOverlay writes the files into dir, and returns the argument for the go command's flag -overlay.
func writeOverlay(dir, goroot string, files map[string]string) (string, error) {
	overlay := struct{ Replace map[string]string }{map[string]string{}}
	for name, text := range files {
		path := filepath.Join(dir, strings.ReplaceAll(name, "/", "_"))
		if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
			return "", err
		}
		overlay.Replace[filepath.Join(goroot, "src", name)] = path
	}
	encoded, err := json.Marshal(overlay)
	if err != nil {
		return "", err
	}
	path := filepath.Join(dir, "overlay.json")
	return path, os.WriteFile(path, encoded, 0o600)
}
