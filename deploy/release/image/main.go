// Command image writes the container image as a file for docker load, without a container engine.
package main

import (
	"archive/tar"
	"bytes"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"path/filepath"
	"time"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

type options struct {
	dockerfile, programs, arch, tag, out string
	created                              time.Time
}

func main() {
	var o options
	flag.StringVar(&o.dockerfile, "dockerfile", "../docker/Dockerfile", "`file` whose last stage describes the image")
	flag.StringVar(&o.programs, "programs", "../../bin", "`directory` of the programs, built for Linux")
	flag.StringVar(&o.arch, "arch", "amd64", "their `architecture`")
	flag.StringVar(&o.tag, "tag", "millrace:dev", "`name` of the image")
	flag.StringVar(&o.out, "o", "image.tar", "`file` to write")
	flag.TextVar(&o.created, "created", time.Unix(0, 0).UTC(), "`time` of the image and its files")
	flag.Parse()
	if err := o.write(); err != nil {
		log.Fatal(err)
	}
}

func (o options) write() error {
	tag, err := name.NewTag(o.tag)
	if err != nil {
		return err
	}
	text, err := os.ReadFile(o.dockerfile)
	if err != nil {
		return err
	}
	config, err := parseLastStage(string(text))
	if err != nil {
		return fmt.Errorf("%s: %w", o.dockerfile, err)
	}
	layer, err := o.layer()
	if err != nil {
		return err
	}
	created := v1.Time{Time: o.created}
	image, err := mutate.ConfigFile(empty.Image, &v1.ConfigFile{OS: "linux", Architecture: o.arch, Created: created, Config: config, RootFS: v1.RootFS{Type: "layers"}})
	if err != nil {
		return err
	}
	image, err = mutate.Append(image, mutate.Addendum{Layer: layer, History: v1.History{Created: created}})
	if err != nil {
		return err
	}
	var file bytes.Buffer
	if err := tarball.Write(tag, image, &file); err != nil {
		return err
	}
	return os.WriteFile(o.out, file.Bytes(), 0o644)
}

// copies are the COPY instructions whose result layer reproduces.
var copies = []string{
	"--from=build /src/bin/millrace /src/bin/millrace-gateway /",
	"--from=build --chown=65532:65532 /data /data",
}

func (o options) layer() (v1.Layer, error) {
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for _, program := range []string{"millrace", "millrace-gateway"} {
		content, err := os.ReadFile(filepath.Join(o.programs, program))
		if err != nil {
			return nil, err
		}
		if err := w.WriteHeader(&tar.Header{Name: program, Mode: 0o755, Size: int64(len(content)), ModTime: o.created}); err != nil {
			return nil, err
		}
		if _, err := w.Write(content); err != nil {
			return nil, err
		}
	}
	if err := w.WriteHeader(&tar.Header{Name: "data/", Typeflag: tar.TypeDir, Mode: 0o700, Uid: 65532, Gid: 65532, ModTime: o.created}); err != nil {
		return nil, err
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	open := func() (io.ReadCloser, error) { return io.NopCloser(bytes.NewReader(files.Bytes())), nil }
	return tarball.LayerFromOpener(open, tarball.WithCompressedCaching)
}
