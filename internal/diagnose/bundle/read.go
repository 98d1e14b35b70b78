package bundle

import (
	"archive/tar"
	"compress/flate"
	"compress/gzip"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"towtank/agent/observe/flowrecord"
	"towtank/lib/escape"
	"towtank/lib/manifest"
)

// maxBytes limits the total size of the files that Read loads, which are mostly the API objects and node snapshots.
const maxBytes = 1 << 30

// These constants limit the unpacked size of an archive. The limit, in bytes, is baseUnpacked + maxRatio * the
// compressed size. maxRatio is high because logs and dumps of OpenFlow flows compress to a few percent of their size.
const (
	baseUnpacked = 64 << 20
	maxRatio     = 200
)

// Is reports whether the given path looks like a support bundle. It accepts:
//   - a directory that contains bundle.json and objects.json;
//   - a file named *.tar.gz;
//   - any other gzipped tar file whose first entry has a name that begins with archiveRoot.
//
// Helm charts (*.tgz) are gzipped tar files too, which is why the first entry is checked.
func Is(name string) bool {
	info, err := os.Stat(name)
	switch {
	case err != nil:
		return false
	case info.IsDir():
		_, err := os.Stat(filepath.Join(name, headerFile))
		_, other := os.Stat(filepath.Join(name, objectsFile))
		return err == nil && other == nil
	case !info.Mode().IsRegular(): // a pipe can be read only once
		return false
	case strings.HasSuffix(name, ".tar.gz"):
		return true
	}
	f, err := os.Open(name)
	if err != nil {
		return false
	}
	defer f.Close() //nolint:errcheck // it was only read
	unpacked, err := gzip.NewReader(f)
	if err != nil {
		return false
	}
	h, err := tar.NewReader(unpacked).Next()
	return err == nil && strings.HasPrefix(path.Clean(h.Name), archiveRoot)
}

// Read loads a bundle from an archive, or from a directory into which an archive was unpacked.
func Read(name string) (*Bundle, error) {
	r := &bundleReader{Bundle: Bundle{Name: name, snapshotByNode: map[string][]byte{}}}
	read := r.readArchive
	if info, err := os.Stat(name); err == nil && info.IsDir() {
		read = r.readDirectory
	}
	var h header
	switch err := read(name); {
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return nil, fmt.Errorf("%s: the bundle is cut off: copy or collect it again", name)
	case errors.Is(err, gzip.ErrChecksum), errors.As(err, new(flate.CorruptInputError)):
		return nil, fmt.Errorf("%s: the bundle is damaged: copy or collect it again", name)
	case errors.Is(err, gzip.ErrHeader), errors.Is(err, tar.ErrHeader), err == nil && r.headerJSON == nil:
		return nil, fmt.Errorf("%s: found no bundle, allowed: what towtank bundle writes", name)
	case err != nil:
		return nil, fmt.Errorf("%s: %w", name, err)
	case json.Unmarshal(manifest.Text(r.headerJSON), &h) != nil || h.Format < 1 || r.objects == nil:
		return nil, fmt.Errorf("%s: the bundle is damaged: it needs %s and %s", name, headerFile, objectsFile)
	case h.Format > formatVersion:
		return nil, fmt.Errorf("%s: found a bundle of format %d, allowed: up to %d; open it with towtank %s", name,
			h.Format, formatVersion, escape.Line(h.Towtank))
	}
	return &r.Bundle, nil
}

// ReadConnectionCounts opens the bundle at the given path, and returns its connection counts as the JSON of a
// flowrecord.File. It fails if the bundle has no such file.
func ReadConnectionCounts(name string) ([]byte, error) {
	b, err := Read(name)
	if err != nil {
		return nil, err
	}
	if b.connectionCounts == nil {
		return nil, fmt.Errorf("%s: the bundle has no %s, so it says nothing about connections",
			name, flowrecord.BundleFile)
	}
	return b.connectionCounts, nil
}

// bundleReader fills a Bundle from the files of an archive or a directory.
type bundleReader struct {
	Bundle
	headerJSON []byte
	size       int64
}

func (r *bundleReader) readArchive(name string) error {
	f, err := os.Open(name)
	if err != nil {
		return errors.Unwrap(err)
	}
	defer f.Close() //nolint:errcheck // it was only read
	unpacked, err := gzip.NewReader(f)
	if err != nil {
		return err
	}
	info, err := f.Stat()
	if err != nil {
		return err
	}
	limit := baseUnpacked + maxRatio*info.Size()
	errTooLarge := fmt.Errorf("it unpacks to more than %d MiB, allowed: %d MiB plus %d times the size of the archive",
		limit>>20, baseUnpacked>>20, maxRatio)
	rest := &io.LimitedReader{R: unpacked, N: limit}
	announced := int64(0) // the holes of a sparse file are not in the stream
	for files := tar.NewReader(rest); ; {
		h, err := files.Next()
		if err == io.EOF {
			if _, err = io.Copy(io.Discard, rest); rest.N > 0 { // the checksum is at the end
				return err
			}
		}
		if rest.N == 0 {
			return errTooLarge
		} else if err != nil {
			return err
		}
		if h.Size > min(rest.N, limit-announced) {
			return fmt.Errorf("%s: %w", escape.Line(h.Name), errTooLarge)
		}
		announced += h.Size
		if err := r.readFile(h.Name, h.Size, files); err != nil {
			return err
		}
	}
}

func (r *bundleReader) readDirectory(name string) error {
	dir := os.DirFS(name)
	return fs.WalkDir(dir, ".", func(file string, d fs.DirEntry, err error) error {
		if err != nil || !d.Type().IsRegular() {
			return err
		}
		f, err := dir.Open(file)
		if err != nil {
			return err
		}
		defer f.Close() //nolint:errcheck // it was only read
		info, err := f.Stat()
		if err != nil {
			return err
		}
		return r.readFile(file, info.Size(), f)
	})
}

// readFile loads one file of a bundle, or skips it if it is only for people to read. Files are recognised by their base
// name, so a bundle that was repacked under another directory still opens.
func (r *bundleReader) readFile(name string, size int64, from io.Reader) error {
	base := path.Base(name)
	knownFiles := []string{headerFile, objectsFile, settingsFile, problemsFile, snapshotFile, flowrecord.BundleFile}
	if !slices.Contains(knownFiles, base) {
		return nil
	}
	if base != snapshotFile && size > manifest.MaxBytes {
		return fmt.Errorf("%s: %w", base, manifest.ErrTooLarge)
	}
	r.size += size
	if r.size > maxBytes {
		return fmt.Errorf("found more than %d MiB of objects and nodes: collect fewer with --nodes", maxBytes>>20)
	}
	data, err := io.ReadAll(from)
	switch base {
	case headerFile:
		r.headerJSON = data
	case objectsFile:
		r.objects = manifest.Text(data)
	case settingsFile:
		r.settings = manifest.Text(data)
	case flowrecord.BundleFile:
		r.connectionCounts = data
	case snapshotFile:
		r.snapshotByNode[path.Base(path.Dir(name))] = manifest.Text(data)
	case problemsFile:
		for line := range strings.Lines(string(manifest.Text(data))) {
			// The other lines are about files that are not loaded.
			if strings.HasPrefix(line, "Node ") || strings.HasPrefix(line, changingPrefix) {
				r.problems = append(r.problems, escape.Line(strings.TrimSpace(line)))
			}
		}
	}
	return err
}
