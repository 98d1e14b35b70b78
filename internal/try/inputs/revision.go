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

// maxRevisionBytes limits the total size of the files that are copied out of a git revision. This limit is higher than
// the size limit for manifests, because the whole directory of a kustomization or chart is copied, including unused
// files.
const maxRevisionBytes = 512 << 20

// emptyCluster is a placeholder manifest. AtRevision uses it if none of the given paths had a manifest at the git
// revision.
const emptyCluster = "{apiVersion: v1, kind: Namespace, metadata: {name: default}}\n"

// AtRevision is like Find, but reads the paths as they were at a git revision. absentPaths lists the paths that had no
// manifests at that revision. The necessary files are copied to a temporary directory, and the repository is not
// modified.
func AtRevision(revision string, paths []string, o Options) (s *Set, absentPaths []string, err error) {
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
			absentPaths = append(absentPaths, name)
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
	return s, absentPaths, nil
}

// addValuesAtRevision adds an earlier version of a Helm values file to s.options.Release. name is the file's path, and
// revision is a git revision of the repository that contains inputPath. If the file is outside that repository, or did
// not exist at the revision, its current content is used.
func (s *Set) addValuesAtRevision(revision, name, inputPath string) error {
	c, _, err := s.copyFor(revision, inputPath)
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

// realPath returns the absolute path of name, with symbolic links resolved if the file exists.
func realPath(name string) string {
	name, _ = filepath.Abs(name)
	real, _ := filepath.EvalSymlinks(name)
	return cmp.Or(real, name)
}

// relativeInside returns the path name relative to the directory dir. The boolean result reports whether that path is
// dir itself or lies below dir.
func relativeInside(dir, name string) (string, bool) {
	inside, err := filepath.Rel(dir, name)
	return inside, err == nil && filepath.IsLocal(inside)
}

// revisionCopy is a temporary directory into which the files of a git revision are copied on demand.
type revisionCopy struct {
	revision  string
	workTree  string
	root      *os.Root
	entries   []treeEntry
	blobs     map[string]*blobReader // by repository
	requested map[string]bool        // the paths passed to copy, each with its argument copyAll
	written   map[string]bool        // false if the entry has only an empty placeholder file
	size      int
}

// copyFor returns the temporary copy of a git revision, for the repository that contains the file or directory at the
// path name. It creates the copy on the first call for that repository. repoPath is the same path, relative to the
// repository's root.
func (s *Set) copyFor(revision, name string) (c *revisionCopy, repoPath string, err error) {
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
	top, repoPath = filepath.FromSlash(top), path.Join(".", prefix, base)
	if i := slices.IndexFunc(s.copies, func(c *revisionCopy) bool { return c.workTree == top }); i >= 0 {
		return s.copies[i], repoPath, nil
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
	return c, repoPath, nil
}

// newTempDir creates a temporary directory. Its path has no symbolic links, so other programs report the same path.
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

// displayPaths rewrites the paths in text that point into the temporary copy of a git revision. They get the form
// REVISION:PATH, as in origin/main:deploy/web.yaml.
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

// workTreePath maps a path in the temporary copy of a git revision to the same path in the work tree. It returns "" for
// any other path.
func (s *Set) workTreePath(name string) string {
	for _, c := range s.copies {
		if rest, ok := strings.CutPrefix(name, c.root.Name()); ok {
			return c.workTree + rest
		}
	}
	return ""
}

// pathAtRevision takes a path in the work tree, and returns the same path in the temporary copy of the git revision. It
// copies the files there if necessary. It returns "" if no revision of the path's repository is being read, or if
// copying fails.
func (s *Set) pathAtRevision(name string) string {
	for _, c := range s.copies {
		if inside, ok := relativeInside(c.workTree, realPath(name)); ok && c.ensure(filepath.ToSlash(inside)) == nil {
			return c.absPath(inside)
		}
	}
	return ""
}

// copyArgument copies the file or directory that a command-line argument names from the git revision to the temporary
// directory, with the files that it includes. It returns the path of the copy, or "" if the revision lacks that path.
// For a Chart.yaml or a kustomization file, it copies and returns the file's directory.
//
// argument is the path as the user wrote it. resolvedPath is the same path from the repository's root, with symbolic
// links resolved. The user's path is tried first, because a link may have had another target at the revision.
func (c *revisionCopy) copyArgument(argument, resolvedPath string) (string, error) {
	candidates := []string{resolvedPath}
	here, _ := os.Getwd()
	here, _ = filepath.EvalSymlinks(here)
	if !filepath.IsAbs(argument) {
		argument = filepath.Join(here, argument)
	}
	if written, err := filepath.Rel(c.workTree, argument); err == nil && filepath.IsLocal(written) {
		candidates = []string{filepath.ToSlash(written), resolvedPath}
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

// isChartOrKustomizationFile reports whether name is a Chart.yaml or a kustomization file.
func isChartOrKustomizationFile(name string) bool {
	return path.Base(name) == chartFile || slices.Contains(kustomizationNames, path.Base(name))
}

func isBelow(name, dir string) bool {
	rest, ok := strings.CutPrefix(name, dir)
	return dir == "." || (ok && (rest == "" || rest[0] == '/'))
}

// ensure copies a file or directory from the git revision to the temporary directory, unless that was already done.
// name is its path from the repository's root. ensure also copies the targets of symbolic links, the resources of
// kustomizations, and the local dependencies of charts. It calls copy with copyAll unset, so other files than manifests
// and configuration may be created empty.
func (c *revisionCopy) ensure(name string) error { return c.copy(name, false) }

// copy copies a file or directory from the git revision to the temporary directory. name is its path from the
// repository's root. copy also copies the files that symbolic links, kustomizations and charts refer to.
//
// If copyAll is set, every file in a directory is copied with its content. Otherwise hidden files are skipped, and only
// manifests and configuration files get their content; the other files are created empty.
func (c *revisionCopy) copy(name string, copyAll bool) error {
	if was, done := c.requested[name]; done && (was || !copyAll) {
		return nil
	}
	c.requested[name] = copyAll
	for i := 0; i < len(c.entries); i++ { // submodules add entries
		e := c.entries[i]
		inside := isBelow(e.path, name)
		onTheWay := isBelow(name, e.path)
		hidden := inside && strings.Contains("/"+strings.TrimPrefix(e.path, name+"/"), "/.")
		var err error
		switch {
		case !inside && !onTheWay, hidden && !copyAll && !onTheWay:
		case e.mode == modeSubmodule:
			err = c.addSubmodule(e)
		case e.mode == modeLink && onTheWay:
			err = c.copyLink(e, strings.TrimPrefix(name, e.path), copyAll)
		case e.mode == modeLink:
			err = c.copyLink(e, "", copyAll)
		case inside:
			err = c.copyFile(e, copyAll || onTheWay || isManifestName(e.path) || isConfigFile(e.path) ||
				isChartOrKustomizationFile(e.path))
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// addSubmodule adds the tree entries of the submodule e to c.entries. A submodule that is not checked out stays empty,
// as it is in the work tree.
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

// copyLink recreates the symbolic link e in the temporary directory, and copies the link's target. subpath is "", or a
// path such as "/base" that limits the copy to that part of the target. If the flag whole is set, all files of the
// target are copied with their content, as with the parameter copyAll of copy.
func (c *revisionCopy) copyLink(e treeEntry, subpath string, whole bool) error {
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
	if len(target+subpath) > longestPath {
		return fmt.Errorf("%s: too many levels of symbolic links", c.absPath(e.path))
	}
	return c.copy(path.Clean(target+subpath), whole || isManifestName(e.path))
}

// resolve returns the path from the repository's root for relativePath, which is relative to the directory of file. The
// path file also starts at the repository's root. resolve fails if relativePath is absolute or leads out of the
// repository.
func (c *revisionCopy) resolve(file, relativePath string) (string, error) {
	target := path.Join(path.Dir(file), relativePath)
	if path.IsAbs(relativePath) || !filepath.IsLocal(target) {
		return "", fmt.Errorf("%s refers to %s, which is outside the repository and so has no earlier version",
			c.absPath(file), relativePath)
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
