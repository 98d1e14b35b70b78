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

// archive writes an initramfs: a cpio archive in newc format, which Linux unpacks at boot. Several archives may be
// concatenated. The first error is stored, and close returns it.
type archive struct {
	w           *bufio.Writer
	writtenDirs map[string]bool
	err         error
}

func newArchive(w io.Writer) *archive {
	return &archive{w: bufio.NewWriterSize(w, 1<<20), writtenDirs: map[string]bool{".": true}}
}

// add writes one entry, preceded by any parent directories that are not in the archive yet.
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

// pad aligns the archive after an item of the given length, by writing zeros up to the next multiple of four bytes. A
// write error is reported later, by close.
func (a *archive) pad(length int64) { _, _ = a.w.Write(make([]byte, -length&3)) }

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

// addTree copies the file or directory tree at hostPath into the archive, at archivePath. A regular file or symlink is
// included only if the function keep returns true for its path in the archive. Empty directories are not copied.
func (a *archive) addTree(archivePath, hostPath string, keep func(name string) bool) {
	err := filepath.WalkDir(hostPath, func(p string, d fs.DirEntry, err error) error {
		in := path.Join(archivePath, strings.TrimPrefix(p, hostPath))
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

// addFile copies the regular file at hostPath into the archive, at archivePath.
//
// An ELF executable of type ET_EXEC is truncated after its last segment, which drops the debug information (a third of
// a Towtank binary). If TOWTANK_PROFILE is set, the whole file is copied, because profiling needs that information.
func (a *archive) addFile(archivePath, hostPath string) error {
	f, err := os.Open(hostPath)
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
	a.add(archivePath, unix.S_IFREG|uint32(info.Mode().Perm()), size, f)
	return nil
}

func (a *archive) close() error {
	a.addText("TRAILER!!!", 0, "")
	if a.err != nil {
		return a.err
	}
	return a.w.Flush()
}
