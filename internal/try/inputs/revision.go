package inputs

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

// maxRevisionBytes is how much is copied out of a revision. It is more than the limit of the input, because the copy
// has all files of a kustomization's or chart's directory, used or not.
const maxRevisionBytes = 512 << 20

// emptyCluster is the earlier version of paths that did not exist.
const emptyCluster = "{apiVersion: v1, kind: Namespace, metadata: {name: default}}\n"

// AtRevision is Find for what the paths were at a git revision. It returns the paths that had no manifest then, too.
// The files that are needed are copied to a temporary directory; the repository is only read.
func AtRevision(revision string, paths []string, o Options) (s *Set, absent []string, err error) {
	if strings.HasPrefix(revision, "-") {
		return nil, nil, fmt.Errorf("found %q, allowed: a file, a directory, or a git revision that does not start "+
			"with a dash", revision)
	}
	s = newSet(o)
	defer s.closeCopies()
	for _, name := range o.ValueFiles {
		if err := s.addValuesAtRevision(revision, name, paths[0]); err != nil {
			return nil, nil, s.displayError(err)
		}
	}
	var copied []string
	for _, name := range paths {
		c, inside, err := s.copyFor(revision, name)
		if err != nil {
			return nil, nil, err
		}
		before := len(s.Files)
		switch at, err := c.copyArgument(name, inside); {
		case err != nil:
			return nil, nil, s.displayError(err)
		case at != "":
			copied = append(copied, at)
			if err := s.readArgument(at, nil); err != nil && !errors.Is(err, errNoManifest) {
				return nil, nil, s.displayError(err)
			}
		}
		if len(s.Files) == before {
			absent = append(absent, name)
		}
	}
	if err := s.finish(copied); err != nil {
		return nil, nil, s.displayError(err)
	}
	if len(s.Files) == 0 {
		s.Files = []lang.Manifest{{Name: revision, Data: []byte(emptyCluster)}}
	}
	for i := range s.Files {
		s.Unresolved[s.displayPaths(s.Files[i].Name)] = s.Unresolved[s.Files[i].Name]
		s.Files[i].Name = s.displayPaths(s.Files[i].Name)
	}
	return s, absent, nil
}

// addValuesAtRevision reads a file of values at a revision of the repository that has the input. If the file is outside that
// repository, or the revision lacks it, the present one is used.
func (s *Set) addValuesAtRevision(revision, name, input string) error {
	c, _, err := s.copyFor(revision, input)
	if err != nil {
		return err
	}
	at := ""
	if inside, ok := relativeInside(c.workTree, realPath(name)); ok {
		if at, err = c.copyArgument(name, filepath.ToSlash(inside)); err != nil {
			return err
		} else if at == "" {
			s.NewValues = append(s.NewValues, name)
		}
	}
	return s.addValues(&s.options.Release, cmp.Or(at, name))
}

// realPath returns the absolute path of a file, without links if it exists.
func realPath(name string) string {
	name, _ = filepath.Abs(name)
	real, _ := filepath.EvalSymlinks(name)
	return cmp.Or(real, name)
}

// relativeInside returns a path relative to a directory, and reports whether it is that directory or below it.
func relativeInside(dir, name string) (string, bool) {
	inside, err := filepath.Rel(dir, name)
	return inside, err == nil && filepath.IsLocal(inside)
}

// revisionCopy is a directory with some files of a revision.
type revisionCopy struct {
	revision  string
	workTree  string
	root      *os.Root
	entries   []treeEntry
	blobs     map[string]*blobReader // by repository
	requested map[string]bool        // paths that need was called with
	written   map[string]bool        // false if only an empty file stands for the entry
	size      int
}

// copyFor returns the copy for the repository that a path of the work tree is in, and the path within the repository.
func (s *Set) copyFor(revision, name string) (c *revisionCopy, inside string, err error) {
	dir, err := filepath.Abs(name)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	if err != nil {
		return nil, "", err
	}
	base := ""
	if info, err := os.Stat(dir); err == nil && !info.IsDir() {
		dir, base = filepath.Split(dir)
	}
	out, err := gitOutput(dir, "rev-parse", "--show-toplevel", "--show-prefix")
	if err != nil {
		return nil, "", fmt.Errorf("%s: no such file or directory, and it is no git revision of %s: %w", revision,
			name, err)
	}
	top, prefix, _ := strings.Cut(out, "\n")
	top, inside = filepath.FromSlash(top), path.Join(".", prefix, base)
	if i := slices.IndexFunc(s.copies, func(c *revisionCopy) bool { return c.workTree == top }); i >= 0 {
		return s.copies[i], inside, nil
	}
	commit, err := gitOutput(top, "rev-parse", "--verify", "--quiet", revision+"^{commit}")
	if err != nil || strings.HasPrefix(commit, "^") {
		return nil, "", fmt.Errorf("%s: no such file or directory, and no such revision in %s; a shallow clone may "+
			"need git fetch first", revision, top)
	}
	c = &revisionCopy{revision: revision, workTree: top, blobs: map[string]*blobReader{}, requested: map[string]bool{},
		written: map[string]bool{}}
	if c.entries, err = listTree(top, commit, ""); err != nil {
		return nil, "", err
	}
	if c.root, err = newTempDir(); err != nil {
		return nil, "", err
	}
	s.copies = append(s.copies, c)
	return c, inside, nil
}

// newTempDir creates a directory whose name has no link in it, so that other programs call it by the same name.
func newTempDir() (*os.Root, error) {
	dir, err := os.MkdirTemp("", "towtank-")
	if err == nil {
		dir, err = filepath.Abs(dir)
	}
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	if err != nil {
		return nil, err
	}
	return os.OpenRoot(dir)
}

func removeTempDir(root *os.Root) {
	_ = root.Close()
	_ = os.RemoveAll(root.Name()) // the result does not depend on it
}

func (s *Set) closeCopies() {
	for _, c := range s.copies {
		for _, b := range c.blobs {
			b.close()
		}
		removeTempDir(c.root)
	}
}

// displayPaths replaces the names of copies in a text by their revisions: origin/main:deploy/web.yaml.
func (s *Set) displayPaths(text string) string {
	for _, c := range s.copies {
		dir := c.root.Name()
		as := c.revision + ":"
		text = strings.NewReplacer(dir+string(filepath.Separator), as, filepath.ToSlash(dir)+"/", as, dir, as+".").
			Replace(text)
	}
	return text
}

func (s *Set) displayError(err error) error { return errors.New(s.displayPaths(err.Error())) }

// workTreePath returns the path in the work tree of a path in a copy, "" if it is in none.
func (s *Set) workTreePath(name string) string {
	for _, c := range s.copies {
		if rest, ok := strings.CutPrefix(name, c.root.Name()); ok {
			return c.workTree + rest
		}
	}
	return ""
}

// pathAtRevision copies a path of the work tree, and returns its path in the copy. That is "" if it is in no copy.
func (s *Set) pathAtRevision(name string) string {
	for _, c := range s.copies {
		if inside, ok := relativeInside(c.workTree, realPath(name)); ok && c.ensure(filepath.ToSlash(inside)) == nil {
			return c.absPath(inside)
		}
	}
	return ""
}

// copyArgument copies what an argument needs, and returns its path in the copy, "" if the revision does not have it. The path
// as the user wrote it comes before the one without links, because a link may have had another target at the
// revision.
func (c *revisionCopy) copyArgument(name, resolved string) (string, error) {
	candidates := []string{resolved}
	here, _ := os.Getwd()
	here, _ = filepath.EvalSymlinks(here)
	if !filepath.IsAbs(name) {
		name = filepath.Join(here, name)
	}
	if written, err := filepath.Rel(c.workTree, name); err == nil && filepath.IsLocal(written) {
		candidates = []string{filepath.ToSlash(written), resolved}
	}
	for _, inside := range candidates {
		if isChartOrKustomizationFile(inside) {
			inside = path.Dir(inside)
		}
		if err := c.ensure(inside); err != nil {
			return "", err
		}
		if _, err := os.Stat(c.absPath(inside)); err == nil {
			return c.absPath(inside), nil
		}
	}
	return "", nil
}

func (c *revisionCopy) absPath(inside string) string { return filepath.Join(c.root.Name(), inside) }

// isChartOrKustomizationFile reports whether a file makes its directory a kustomization or a chart.
func isChartOrKustomizationFile(name string) bool {
	return path.Base(name) == chartFile || slices.Contains(kustomizationNames, path.Base(name))
}

func isBelow(name, dir string) bool {
	rest, ok := strings.CutPrefix(name, dir)
	return dir == "." || (ok && (rest == "" || rest[0] == '/'))
}

// ensure copies a file or a directory, and everything that its links, kustomizations and charts refer to. Files that no
// one will read are left empty.
func (c *revisionCopy) ensure(name string) error { return c.copy(name, false) }

// copy is need; with whole it leaves no file empty.
func (c *revisionCopy) copy(name string, whole bool) error {
	if was, done := c.requested[name]; done && (was || !whole) {
		return nil
	}
	c.requested[name] = whole
	for i := 0; i < len(c.entries); i++ { // submodules add entries
		e := c.entries[i]
		inside := isBelow(e.path, name)
		onTheWay := isBelow(name, e.path)
		hidden := inside && strings.Contains("/"+strings.TrimPrefix(e.path, name+"/"), "/.")
		var err error
		switch {
		case !inside && !onTheWay, hidden && !whole && !onTheWay:
		case e.mode == modeSubmodule:
			err = c.addSubmodule(e)
		case e.mode == modeLink && onTheWay:
			err = c.copyLink(e, strings.TrimPrefix(name, e.path), whole)
		case e.mode == modeLink:
			err = c.copyLink(e, "", whole)
		case inside:
			err = c.copyFile(e, whole || onTheWay || isManifestName(e.path) || isConfigFile(e.path) ||
				isChartOrKustomizationFile(e.path))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addSubmodule adds the entries of a submodule. One that is not checked out is empty, as it is in the work tree.
func (c *revisionCopy) addSubmodule(e treeEntry) error {
	dir := filepath.Join(c.workTree, e.path)
	if _, err := os.Stat(filepath.Join(dir, ".git")); err != nil || c.written[e.path] {
		return nil
	}
	c.written[e.path] = true
	entries, err := listTree(dir, e.object, e.path)
	c.entries = append(c.entries, entries...)
	return err
}

// copyLink copies a symbolic link, and the path rest below its target.
func (c *revisionCopy) copyLink(e treeEntry, rest string, whole bool) error {
	data, err := c.read(e)
	if err != nil {
		return err
	}
	target, err := c.resolve(e.path, string(data))
	if err != nil {
		return err
	}
	if !c.written[e.path] {
		c.written[e.path] = true
		relative, _ := filepath.Rel(path.Dir(e.path), target) // both are inside the repository
		if err := errors.Join(c.root.MkdirAll(path.Dir(e.path), 0o700), c.root.Symlink(relative, e.path)); err != nil {
			return err
		}
	}
	const longestPath = 4096
	if len(target+rest) > longestPath {
		return fmt.Errorf("%s: too many levels of symbolic links", c.absPath(e.path))
	}
	return c.copy(path.Clean(target+rest), whole || isManifestName(e.path))
}

// resolve returns the path in the repository that a file refers to.
func (c *revisionCopy) resolve(from, reference string) (string, error) {
	target := path.Join(path.Dir(from), reference)
	if path.IsAbs(reference) || !filepath.IsLocal(target) {
		return "", fmt.Errorf("%s refers to %s, which is outside the repository and so has no earlier version",
			c.absPath(from), reference)
	}
	return target, nil
}

func (c *revisionCopy) copyFile(e treeEntry, withContent bool) error {
	if was, done := c.written[e.path]; done && (was || !withContent) {
		return nil
	}
	c.written[e.path] = withContent
	var data []byte
	var err error
	if withContent {
		if data, err = c.read(e); err != nil {
			return err
		}
	}
	if isManifestName(e.path) && bytes.HasPrefix(data, []byte("version https://git-lfs.")) {
		return fmt.Errorf("%s: its content is in Git LFS, which is not read; check out the revision and name its "+
			"directory", c.absPath(e.path))
	}
	err = errors.Join(c.root.MkdirAll(path.Dir(e.path), 0o700), c.root.WriteFile(e.path, data, 0o600))
	if err != nil || (!isChartOrKustomizationFile(e.path) && path.Base(e.path) != requirementsFile) {
		return err
	}
	references := append(includedBy(data), ".")
	if !slices.Contains(kustomizationNames, path.Base(e.path)) {
		references = []string{"."}
		for _, d := range dependenciesIn(data) {
			references = append(references, d.directory())
		}
	}
	for _, reference := range references {
		target, err := c.resolve(e.path, reference)
		if err == nil {
			err = c.copy(target, true)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func (c *revisionCopy) read(e treeEntry) ([]byte, error) {
	if c.blobs[e.repository] == nil {
		b, err := newBlobReader(e.repository)
		if err != nil {
			return nil, err
		}
		c.blobs[e.repository] = b
	}
	data, err := c.blobs[e.repository].read(e.object)
	c.size += len(data)
	if c.size > maxRevisionBytes {
		err = fmt.Errorf("found more than %d MiB of files in the revision, allowed: %[1]d MiB", maxRevisionBytes>>20)
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", c.absPath(e.path), err)
	}
	return data, nil
}
