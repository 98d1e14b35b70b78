// Command image builds a container image from tar layers and single files, without a container engine. The output is
// for "ctr images import".
//
//	image -o towtank.tar -tags towtank:0.1 debian.tar /usr/local/bin/towtank-agent=bin/towtank-agent
package main

import (
	"archive/tar"
	"bytes"
	"flag"
	"fmt"
	"io"
	"log"
	"os"
	"runtime"
	"strings"

	"github.com/google/go-containerregistry/pkg/name"
	v1 "github.com/google/go-containerregistry/pkg/v1"
	"github.com/google/go-containerregistry/pkg/v1/empty"
	"github.com/google/go-containerregistry/pkg/v1/mutate"
	"github.com/google/go-containerregistry/pkg/v1/tarball"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("image: ")
	out := flag.String("o", "", "the `file` to write")
	tags := flag.String("tags", "", "names of the image, with commas between them")
	entrypoint := flag.String("entrypoint", "", "what runs in a container, with the arguments that it always has")
	args := flag.String("args", "", "its other arguments, if the container gives none")
	flag.Parse()
	if *out == "" || *tags == "" || flag.NArg() == 0 {
		log.Fatal("give -o, -tags, and layers (FILE.tar) or files (PATH=FILE, LINK=>TARGET)")
	}
	img, err := build(flag.Args(), v1.Config{
		Entrypoint: strings.Fields(*entrypoint), Cmd: strings.Fields(*args),
		Env: []string{"PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"},
	})
	if err != nil {
		log.Fatal(err)
	}
	images := map[name.Tag]v1.Image{}
	for _, text := range strings.Split(*tags, ",") {
		tag, err := name.NewTag(text)
		if err != nil {
			log.Fatal(err)
		}
		images[tag] = img
	}
	if err := tarball.MultiWriteToFile(*out, images); err != nil {
		log.Fatal(err)
	}
}

// build creates a container image from the given parts. A part without "=" is the path of a tar file, which becomes a
// layer. A part PATH=FILE copies a local file to PATH, and a part LINK=>TARGET creates a symbolic link. These files and
// links together form the top layer.
func build(parts []string, config v1.Config) (v1.Image, error) {
	img, err := mutate.ConfigFile(empty.Image,
		&v1.ConfigFile{Architecture: runtime.GOARCH, OS: "linux", RootFS: v1.RootFS{Type: "layers"}})
	if err != nil {
		return nil, err
	}
	var files bytes.Buffer
	w := tar.NewWriter(&files)
	for _, p := range parts {
		if path, source, ok := strings.Cut(p, "="); ok {
			if err := add(w, path, source); err != nil {
				return nil, err
			}
			continue
		}
		layer, err := tarball.LayerFromFile(p, tarball.WithCompressionLevel(1))
		if err != nil {
			return nil, fmt.Errorf("layer %s: %w", p, err)
		}
		if img, err = mutate.AppendLayers(img, layer); err != nil {
			return nil, fmt.Errorf("layer %s: %w", p, err)
		}
	}
	if err := w.Close(); err != nil {
		return nil, err
	}
	layer, err := tarball.LayerFromOpener(func() (io.ReadCloser, error) {
		return io.NopCloser(bytes.NewReader(files.Bytes())), nil
	}, tarball.WithCompressionLevel(1))
	if err != nil {
		return nil, err
	}
	if img, err = mutate.AppendLayers(img, layer); err != nil {
		return nil, err
	}
	return mutate.Config(img, config)
}

// add writes one entry with the given path to the tar archive w. The parameter source is the name of the local file to
// copy. If source has the form ">TARGET", the entry is a symbolic link to TARGET instead.
func add(w *tar.Writer, path, source string) error {
	h := tar.Header{Name: strings.TrimPrefix(path, "/"), Mode: 0o755}
	if target, ok := strings.CutPrefix(source, ">"); ok {
		h.Typeflag, h.Linkname = tar.TypeSymlink, target
		return w.WriteHeader(&h)
	}
	data, err := os.ReadFile(source)
	if err != nil {
		return err
	}
	h.Size = int64(len(data))
	if err := w.WriteHeader(&h); err != nil {
		return err
	}
	_, err = w.Write(data)
	return err
}
