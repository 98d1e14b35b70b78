package guest

import (
	"bufio"
	"debug/elf"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"strings"

	"golang.org/x/sys/unix"
)

// archive writes files as Linux unpacks them at its start (cpio, format newc). Several archives may follow each other.
// The first error stays, and close returns it.
type archive struct {
	w           *bufio.Writer
	writtenDirs map[string]bool
	err         error
}

func newArchive(w io.Writer) *archive {
	return &archive{w: bufio.NewWriterSize(w, 1<<20), writtenDirs: map[string]bool{".": true}}
}

// add writes one entry, after the directories above it.
func (a *archive) add(name string, mode uint32, size int64, data io.Reader) {
	name = strings.TrimPrefix(name, "/")
	a.addDir(path.Dir(name))
	if a.err != nil {
		return
	}
	const header = 110
	fmt.Fprintf(a.w, "070701%08x%08x%016x%08x%08x%08x%032x%08x%08x%s\x00",
		0, mode, 0, 1, 0, size, 0, len(name)+1, 0, name)
	a.pad(int64(header + len(name) + 1))
	if _, err := io.CopyN(a.w, data, size); err != nil {
		a.err = fmt.Errorf("%s: %w", name, err)
	}
	a.pad(size)
}

func (a *archive) pad(length int64) { _, _ = a.w.Write(make([]byte, -length&3)) } // Flush has the error

func (a *archive) addDir(name string) {
	if !a.writtenDirs[name] {
		a.writtenDirs[name] = true
		a.addText(name, unix.S_IFDIR|0o755, "")
	}
}

func (a *archive) addText(name string, mode uint32, text string) {
	a.add(name, mode, int64(len(text)), strings.NewReader(text))
}

func (a *archive) addSymlink(name, to string) { a.addText(name, unix.S_IFLNK|0o777, to) }

// addTree writes a file, or a directory with those of its files that keep accepts by their names in the archive.
func (a *archive) addTree(name, from string, keep func(name string) bool) {
	err := filepath.WalkDir(from, func(p string, d fs.DirEntry, err error) error {
		in := path.Join(name, strings.TrimPrefix(p, from))
		switch {
		case err != nil:
			return err
		case d.IsDir() || !keep(in):
		case d.Type() == fs.ModeSymlink:
			to, err := os.Readlink(p)
			a.addSymlink(in, to)
			return err
		case d.Type().IsRegular():
			return a.addFile(in, p)
		}
		return nil
	})
	if a.err == nil {
		a.err = err
	}
}

// addFile writes a regular file. A program goes without what only a debugger reads: a third of one of ours. A profile
// needs that part.
func (a *archive) addFile(name, from string) error {
	f, err := os.Open(from)
	if err != nil {
		return err
	}
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return err
	}
	size := info.Size()
	program, err := elf.NewFile(f)
	if err == nil && program.Type == elf.ET_EXEC && os.Getenv("TOWTANK_PROFILE") == "" {
		size = 0
		for _, p := range program.Progs {
			size = max(size, int64(p.Off+p.Filesz))
		}
	}
	a.add(name, unix.S_IFREG|uint32(info.Mode().Perm()), size, f)
	return nil
}

func (a *archive) close() error {
	a.addText("TRAILER!!!", 0, "")
	if a.err != nil {
		return a.err
	}
	return a.w.Flush()
}
