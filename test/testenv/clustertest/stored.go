package clustertest

import (
	"io/fs"
	"os"

	"github.com/millrace-mq/millrace/storage/sealed"
)

// NewNodeWith is NewNode with a disk that holds a copy of a data directory.
func (c *Cluster) NewNodeWith(dir string) *Node {
	n, data := c.NewNode(), os.DirFS(dir)
	c.must("copy "+dir, fs.WalkDir(data, ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || name == "." {
			return err
		}
		if e.IsDir() {
			return n.Disk.MkdirAll(name)
		}
		body, err := fs.ReadFile(data, name)
		if err != nil {
			return err
		}
		return sealed.WriteFile(n.Disk, name, body)
	}))
	return n
}
