package main

import (
	"archive/tar"
	"cmp"
	"compress/gzip"
	"io"
	"os"
	"strings"
)

// entry describes one file in a tar archive. The file is a symlink if entry.link is set, and a copy of the local file
// entry.from if that is set. If neither is set, entry.text has the file's contents.
type entry struct {
	name, from, text, link string
	mode                   int64
}

// writeArchive writes a tar file to path, and calls the fill function to add the entries. The file is compressed if its
// name ends in .gz. It is written under a temporary name and then renamed, so path never holds a partial archive.
func writeArchive(path string, fill func(*tar.Writer) error) error {
	f, err := os.Create(path + ".new")
	if err != nil {
		return err
	}
	defer os.Remove(f.Name())
	var to io.Writer = f
	end := func() error { return nil }
	if strings.HasSuffix(path, ".gz") {
		packed := gzip.NewWriter(f)
		to, end = packed, packed.Close
	}
	w := tar.NewWriter(to)
	if err := cmp.Or(fill(w), w.Close(), end(), f.Close()); err != nil {
		return err
	}
	return os.Rename(f.Name(), path)
}

// add writes entries to w, with the release's time as their modification time.
func (r *release) add(w *tar.Writer, entries ...entry) (err error) {
	for _, e := range entries {
		h, data := &tar.Header{Name: e.name, Mode: cmp.Or(e.mode, 0o644), ModTime: r.time}, []byte(e.text)
		if e.link != "" {
			h.Typeflag = tar.TypeSymlink
			h.Linkname = e.link
			h.Mode = 0o777
		} else if e.from != "" {
			if data, err = os.ReadFile(e.from); err != nil {
				return err
			}
		}
		h.Size = int64(len(data))
		if err := w.WriteHeader(h); err != nil {
			return err
		}
		if _, err := w.Write(data); err != nil {
			return err
		}
	}
	return nil
}
