package inputs

import (
	"bufio"
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"towtank/lib/manifest"
)

// git returns a git command that runs in dir and cannot fetch the missing objects of a partial clone. Callers run only
// config, rev-parse, ls-tree and cat-file, which use no hook, filter or index.
func git(dir string, args ...string) *exec.Cmd {
	command := exec.Command("git", append([]string{"-C", dir, "-c", "core.fsmonitor=false"}, args...)...)
	// Git sets these for its hooks. With them, it would treat dir as the top of the work tree.
	hookVariables := []string{"GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_PREFIX"}
	command.Env = slices.DeleteFunc(os.Environ(), func(setting string) bool {
		name, _, _ := strings.Cut(setting, "=")
		return slices.Contains(hookVariables, name)
	})
	// Older versions of git know only the second variable.
	command.Env = append(command.Env, "GIT_NO_LAZY_FETCH=1", "GIT_ALLOW_PROTOCOL=none")
	return command
}

func gitOutput(dir string, args ...string) (string, error) {
	out, err := git(dir, args...).Output()
	if exit := (*exec.ExitError)(nil); errors.As(err, &exit) {
		message, _, _ := strings.Cut(strings.TrimSpace(string(exit.Stderr)), "\n")
		err = errors.New("git: " + cmp.Or(strings.TrimPrefix(message, "fatal: "), exit.Error()))
	}
	return strings.TrimSuffix(string(out), "\n"), err
}

// These are the git tree modes of a symbolic link and of a submodule.
const (
	modeLink      = "120000"
	modeSubmodule = "160000"
)

// treeEntry is a file, a symbolic link or a submodule in a git revision.
type treeEntry struct {
	path, mode, object string
	repository         string // the directory of the repository or submodule that has the object
}

// listTree returns the files, symbolic links and submodules in a git commit, recursively. The directory prefix is
// prepended to each path.
func listTree(repository, commit, prefix string) ([]treeEntry, error) {
	out, err := gitOutput(repository, "ls-tree", "-r", "-z", "--full-tree", commit)
	if err != nil {
		return nil, fmt.Errorf("cannot list the files of commit %s in %s, and nothing is fetched: %w", commit,
			repository, err)
	}
	var entries []treeEntry
	for line := range strings.SplitSeq(out, "\x00") {
		head, name, _ := strings.Cut(line, "\t")
		fields := strings.Fields(head) // mode, type, object
		if len(fields) != 3 || !filepath.IsLocal(name) {
			continue
		}
		entries = append(entries, treeEntry{path.Join(prefix, name), fields[0], fields[2], repository})
	}
	return entries, nil
}

// blobReader reads file contents from one repository through a running git cat-file --batch.
type blobReader struct {
	command *exec.Cmd
	in      io.WriteCloser
	out     *bufio.Reader
}

func newBlobReader(repository string) (*blobReader, error) {
	b := &blobReader{command: git(repository, "cat-file", "--batch")}
	out, err := b.command.StdoutPipe()
	if err != nil {
		return nil, err
	}
	if b.in, err = b.command.StdinPipe(); err != nil {
		return nil, err
	}
	b.out = bufio.NewReader(out)
	return b, b.command.Start()
}

func (b *blobReader) close() {
	_ = b.command.Process.Kill() // it only reads, and may be in the middle of a file that is too large
	_ = b.command.Wait()
}

var errNotInClone = errors.New("this clone lacks the file's content, and nothing is fetched; clone without --filter")

func (b *blobReader) read(object string) ([]byte, error) {
	_, _ = fmt.Fprintln(b.in, object) // if git has exited, the read below fails
	line, _ := b.out.ReadString('\n')
	var size int
	if _, err := fmt.Sscanf(line, object+" blob %d", &size); err != nil {
		return nil, errNotInClone
	}
	if size > manifest.MaxBytes {
		return nil, manifest.ErrTooLarge
	}
	data := make([]byte, size+1)
	_, err := io.ReadFull(b.out, data)
	return bytes.TrimSuffix(data, []byte("\n")), err
}
