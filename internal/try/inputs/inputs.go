// Package inputs finds the manifests that the arguments of a command name: files, all below a directory, what a
// kustomization or a Helm chart makes, the same at a git revision, and the objects of a cluster. The page does not link
// it.
package inputs

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"towtank/internal/ground/plain"
	"towtank/internal/ground/reader"
	"towtank/internal/try/finding"
	"towtank/internal/try/lists"
	"towtank/internal/try/plan"
	"towtank/scenarios/lang"
)

// Stdin is the argument that stands for the standard input, and StdinName its name in messages.
const (
	Stdin     = "-"
	StdinName = "stdin"
)

// Rendered follows the path of a chart or a kustomization in the name of its output.
const Rendered = " (rendered)"

// RenderedFrom returns the chart or the directory whose output has a name, or "" for a plain file.
func RenderedFrom(name string) string {
	if i := strings.LastIndex(name, strings.TrimSuffix(Rendered, ")")); i > 0 {
		return name[:i]
	}
	return ""
}

// Set is what was found.
type Set struct {
	Files []lang.Manifest
	// Left names what was passed over, and why.
	Left []string
	// Unread are the manifests that may matter, and that could not be read.
	Unread []finding.Finding
	// Unchecked are the files that may become manifests, and that were not read or only in part.
	Unchecked []plan.Unchecked
	// AllPolicies is set if the files have all NetworkPolicies of the cluster that their Pods come from.
	AllPolicies bool

	// Charts is how many Helm charts were found for Options.Release.
	Charts int
	// NewValues are the files of values that a revision lacks.
	NewValues []string
	// Failed are the parts that were not rendered, or not completely.
	Failed []Failure
	// Referred has, by ID, the objects of Flux and Argo CD that refer to manifests: nil if these were read, or else why
	// they were not.
	Referred map[string]error
	// broken has the references that Flux or Argo CD could not render either.
	broken map[string]error
	// NamespaceLabels are those that Argo CD adds, by namespace.
	NamespaceLabels map[string]plan.Fields
	// Unresolved has the names of the Files in which some variables of Flux have no value.
	Unresolved map[string]bool

	options         Options
	budget          reader.Budget
	skippedByReason map[string][]string // by why
	skipReasons     []string
	seenDirs        map[string]bool // directories, which links may lead to again
	// origins has, by the name of a file, its real path or that of its kustomization or chart. It lacks the files that
	// references have led to.
	origins    map[string]string
	kustomized map[string]*renderResult // by directory
	// used has the real paths of the files and charts that were read. unreadFiles has those of Unchecked, each with
	// the reference that it belongs to, or "".
	used        map[string]bool
	unreadFiles map[string]string
	copies      []*revisionCopy
	pullResults map[string]error // by the path of the archive
}

// Options say how the input is rendered.
type Options struct {
	// Release is for the charts that the arguments name or contain. ValueFiles are read into it.
	Release    Release
	ValueFiles []string
	// UsualAPIs tells Helm that the cluster has widespread custom resources.
	UsualAPIs bool
	// Repository follows the references of Flux and Argo CD, and goes on after a part that cannot be rendered. The
	// caller must then report Set.Failed.
	Repository bool
	// ChartDirectory has remote charts. With Pull, the user's helm downloads those that it lacks into it.
	ChartDirectory string
	Pull           bool
	// root is the directory in which references are resolved, if git must not decide that.
	root string
}

// Find reads what the arguments name.
func Find(args []string, stdin io.Reader, o Options) (*Set, error) {
	s := newSet(o)
	for _, name := range o.ValueFiles {
		if err := s.addValues(&s.options.Release, name); err != nil {
			return nil, fmt.Errorf("--values: %w", err)
		}
	}
	for _, path := range args {
		if err := s.readArgument(path, stdin); err != nil {
			return nil, err
		}
	}
	return s, s.finish(args)
}

func newSet(o Options) *Set {
	return &Set{options: o, skippedByReason: map[string][]string{}, seenDirs: map[string]bool{},
		origins: map[string]string{}, kustomized: map[string]*renderResult{}, Referred: map[string]error{},
		Unresolved: map[string]bool{}, broken: map[string]error{}, pullResults: map[string]error{},
		used: map[string]bool{}, unreadFiles: map[string]string{}, NamespaceLabels: map[string]plan.Fields{}}
}

// Failure is a part of the input that is missing from the result.
type Failure struct {
	Name string
	Err  error
	// Tolerated is set if only a reference leads to the part, so that the arguments themselves are valid.
	Tolerated bool
	// Namespaces are those in which the part may create objects, or nil if that is not known.
	Namespaces []string
}

// brokenError is a mistake in the input, as opposed to something that only this program cannot render.
type brokenError struct{ error }

func isBroken(err error) bool {
	_, is := errors.AsType[brokenError](err)
	return is
}

// BrokenSince returns the mistakes behind the references that are new, or that an earlier version could render.
func (s *Set) BrokenSince(earlier *Set) (errs []error) {
	for _, id := range lists.Sorted(s.broken) {
		switch err, had := earlier.Referred[id]; {
		case !had:
			errs = append(errs, fmt.Errorf("%s is new, and cannot be rendered: %w", id, s.broken[id]))
		case err == nil && earlier.broken[id] == nil:
			errs = append(errs, fmt.Errorf("%s can no longer be rendered: %w", id, s.broken[id]))
		}
	}
	return errs
}

// fail notes that a part was not rendered. It returns the error if that ends the reading.
func (s *Set) fail(path string, err error) error {
	if !s.options.Repository {
		return err
	}
	s.Failed = append(s.Failed, Failure{Name: path, Err: err})
	return nil
}

// finish follows the references in what the arguments have led to.
func (s *Set) finish(args []string) error {
	if s.options.Repository {
		root, err := s.followReferences(args)
		if err != nil {
			return err
		}
		s.findUnchecked(args, root)
	}
	if len(s.Files) == 0 && len(s.Failed) > 0 {
		return s.Failed[0].Err
	}
	for i, f := range s.Failed {
		s.Failed[i].Name, s.Failed[i].Err = s.displayPaths(f.Name), s.displayError(f.Err)
	}
	s.describeSkippedPaths()
	return nil
}

func (s *Set) describeSkippedPaths() {
	for _, why := range s.skipReasons {
		if len(s.skippedByReason[why]) == 0 {
			continue
		}
		s.Left = append(s.Left, s.displayPaths(fmt.Sprintf("%s (not read: %s)", summarizeNames(s.skippedByReason[why]), why)))
	}
}

// unreadFinding returns the finding about a part of the input. The key is the same in another version of the input.
func unreadFinding(what, key, why string) finding.Finding {
	return finding.Finding{Check: finding.InputNotRead, Key: filepath.Base(key),
		Text: plain.Line(fmt.Sprintf("%s was not read: %s", filepath.ToSlash(what), why))}
}

// summarizeNames lists the first names, and says how many more there are.
func summarizeNames(names []string) string {
	const shown = 10
	if len(names) > shown {
		return fmt.Sprintf("%s, and %d more", strings.Join(names[:shown], ", "), len(names)-shown)
	}
	return strings.Join(names, ", ")
}

var errNoManifest = errors.New("found no manifest in the directory, allowed: files named *.yaml, *.yml or *.json")

func (s *Set) readArgument(path string, stdin io.Reader) error {
	if path == Stdin {
		data, err := reader.All(stdin)
		if err != nil {
			return fmt.Errorf("%s: %w", StdinName, err)
		}
		return s.add(StdinName, data)
	}
	if IsServed(path) {
		return s.readFromServe(path)
	}
	info, err := os.Stat(path)
	switch base := filepath.Base(path); {
	case err == nil && !info.IsDir() && (base == chartFile || slices.Contains(kustomizationNames, base)):
		path = filepath.Dir(path)
	case err == nil && !info.IsDir() && strings.HasSuffix(base, ".tgz"):
		return s.readChart(path)
	case err != nil || !info.IsDir():
		data, err := ReadFile(path)
		if err != nil {
			return err
		}
		return s.add(path, data)
	}
	switch {
	case kustomizationIn(path) != "":
		return s.readKustomization(path)
	case isChart(path):
		return s.readChart(path)
	}
	before := len(s.Files) + len(s.Failed)
	var below []string
	if err := s.readDirectory(path, &below); err != nil {
		return err
	}
	if err := s.readOverlays(below); err != nil {
		return err
	}
	if len(s.Files)+len(s.Failed) > before {
		return nil
	}
	text := ""
	for _, why := range s.skipReasons {
		text += fmt.Sprintf("\n%s: %s", s.skippedByReason[why][0], why)
	}
	return fmt.Errorf("%s: %w%s", path, errNoManifest, text)
}

func (s *Set) add(name string, data []byte) error {
	if err := s.budget.Spend(data); err != nil {
		return fmt.Errorf("%s: %w", name, err)
	}
	s.origins[filepath.ToSlash(name)] = realPath(strings.TrimSuffix(name, Rendered))
	s.used[realPath(name)] = true
	s.Files = append(s.Files, lang.Manifest{Name: filepath.ToSlash(name), Data: data})
	return nil
}

func (s *Set) skip(path, why string) {
	if s.skippedByReason[why] == nil {
		s.skipReasons = append(s.skipReasons, why)
	}
	s.skippedByReason[why] = append(s.skippedByReason[why], plain.Line(filepath.ToSlash(path)))
}

// apiVersionLine is how most Kubernetes objects begin a line.
var apiVersionLine = regexp.MustCompile(`(?m)^apiVersion:`)

// hasObjects tells manifests from the values of a chart or the settings of a tool. What cannot be read may be one.
func hasObjects(data []byte) bool {
	text := reader.Text(data)
	if apiVersionLine.Match(text) {
		return true
	}
	f := reader.Read(text)
	return (len(f.Errors) > 0 && bytes.Contains(text, []byte("apiVersion"))) ||
		slices.ContainsFunc(f.Objects, func(o reader.Object) bool {
			var has struct{ APIVersion, Kind, Metadata any }
			_ = json.Unmarshal(o.JSON, &has) // what is no map has none of them
			return has.APIVersion != nil || (has.Kind != nil && has.Metadata != nil)
		})
}

// readDirectory reads the manifests of a directory and of those below it. It leaves kustomizations for later.
func (s *Set) readDirectory(dir string, kustomized *[]string) error {
	real, err := filepath.EvalSymlinks(dir)
	real, _ = filepath.Abs(real)
	if err != nil || s.seenDirs[real] {
		return err
	}
	s.seenDirs[real] = true
	entries, err := os.ReadDir(dir)
	if err != nil {
		return err
	}
	for _, e := range entries {
		path := filepath.Join(dir, e.Name())
		name := e.Name()
		var info fs.FileInfo
		switch info, err = os.Stat(path); {
		case name == ".git":
			err = nil
		case err != nil && !isManifestName(name):
			s.skip(path, "it leads nowhere")
			err = nil
		case err != nil:
		case strings.HasPrefix(name, ".") || name == "node_modules":
			s.skip(path, "hidden, or of a tool")
		case info.IsDir() && kustomizationIn(path) != "":
			*kustomized = append(*kustomized, path)
		case info.IsDir() && isLibrary(path):
			s.skip(path, "a library chart")
		case info.IsDir() && isChart(path):
			if err = s.readChart(path); errors.Is(err, errNoHelm) {
				s.skip(path, "a Helm chart, and helm is not installed: "+s.helmCommandLine(path))
				s.Unread = append(s.Unread, unreadFinding(s.displayPaths(path), path, "helm is not installed"))
				err = nil
			}
		case info.IsDir():
			err = s.readDirectory(path, kustomized)
		case !isManifestName(name) || !info.Mode().IsRegular():
			s.skip(path, "not named *.yaml, *.yml or *.json")
		default:
			err = s.readManifestFile(path)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

func isManifestName(name string) bool {
	return slices.Contains([]string{".yaml", ".yml", ".json"}, strings.ToLower(filepath.Ext(name)))
}

func (s *Set) readManifestFile(path string) error {
	data, err := reader.ReadFile(path)
	if err != nil {
		return err
	}
	if !hasObjects(data) {
		s.skip(path, "no Kubernetes object in it")
		// The file's size does not count, because it is not kept. But its aliases were expanded to look for objects.
		if err := s.budget.SpendAliases(data); err != nil {
			return fmt.Errorf("%s: %w", path, err)
		}
		return nil
	}
	return s.add(path, data)
}
