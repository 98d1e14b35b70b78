// Package inputs reads the manifests that a command's arguments name. An argument may be a file, a directory, a
// kustomization or a Helm chart, either in the work tree or at a git revision. It may also be a live cluster. The
// package can also render the manifests that Flux and Argo CD objects refer to. Towtank's browser build does not
// include this package.
//
// Start with Find in inputs.go. AtRevision and FromCluster are the other main entry points.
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

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
	"towtank/lib/escape"
	"towtank/lib/lists"
	"towtank/lib/manifest"
	"towtank/scenarios/lang"
)

// Stdin is the command-line argument that selects the standard input. StdinName is the file name that messages show for
// the standard input.
const (
	Stdin     = "-"
	StdinName = "stdin"
)

// Rendered is the suffix that is added to the path of a chart or a kustomization to name its rendered output.
const Rendered = " (rendered)"

// RenderedFrom takes the name of a rendered manifest, such as "charts/web (rendered)", and returns the path of its
// chart or directory. It returns "" for the name of a plain file.
func RenderedFrom(name string) string {
	if i := strings.LastIndex(name, strings.TrimSuffix(Rendered, ")")); i > 0 {
		return name[:i]
	}
	return ""
}

// Set holds the manifests that were read, and describes the parts of the input that were skipped or failed.
type Set struct {
	Files []lang.Manifest
	// Skipped has messages for the user that list the skipped files and resources, with the reasons.
	Skipped []string
	// Unread has findings about manifests that may matter but could not be read.
	Unread []finding.Finding
	// Unchecked are the files that may become manifests, and that were not read or only in part.
	Unchecked []unchecked.Part
	// AllPolicies is set if the files have all NetworkPolicies of the cluster that their Pods come from.
	AllPolicies bool
	// Served has the options of towtank serve, or is nil if no input comes from there.
	Served *lang.Option

	// Charts is the number of Helm charts to which Options.Release applies.
	Charts int
	// NewValues lists the values files that did not exist at the git revision. Their current content is used instead.
	NewValues []string
	// Failed lists the charts and kustomizations that were not rendered, or were rendered only in part.
	Failed []Failure
	// Referred has the Flux and Argo CD objects that refer to manifests, by ID. The value is nil if the manifests were
	// read, and otherwise the reason why they were not.
	Referred map[string]error
	// broken has the references that Flux or Argo CD could not render either.
	broken map[string]error
	// NamespaceLabels has the labels that Argo CD adds to each namespace.
	NamespaceLabels map[string]untyped.Fields
	// Unresolved is true for the names of the Files that were not fully rendered, because a Flux variable was not
	// substituted or an Argo CD plugin was not run.
	Unresolved map[string]bool

	options         Options
	budget          manifest.Budget
	skippedByReason map[string][]string // the skipped paths
	skipReasons     []string
	seenDirs        map[string]bool // real paths, because symbolic links may lead to a directory twice
	// origins maps the name of a manifest to its real path, or to the real path of its kustomization or chart. It lacks
	// the manifests that were reached through references.
	origins    map[string]string
	kustomized map[string]*renderResult // by directory
	// used is the set of real paths of the files and charts that were read. unreadFiles maps the path of each file for
	// Unchecked to the ID of the reference that it belongs to, or to "".
	used        map[string]bool
	unreadFiles map[string]string
	copies      []*revisionCopy
	pullResults map[string]error // by the path of the archive
}

// Options configures how the input is rendered.
type Options struct {
	// Release configures the charts that the arguments name or contain. The files in ValueFiles are added to its
	// values.
	Release    Release
	ValueFiles []string
	// UsualAPIs tells Helm that the cluster serves common APIs, such as ServiceMonitor and HTTPRoute.
	UsualAPIs bool
	// Repository enables following the references of Flux and Argo CD, and continuing after a part that cannot be
	// rendered. The caller must then report Set.Failed.
	Repository bool
	// ChartDirectory is where remote charts are looked up. With Pull, the user's helm downloads missing charts into it.
	ChartDirectory string
	Pull           bool
	// root, if set, is the directory in which references are resolved, instead of the top of the git work tree.
	root string
}

// Find reads and renders the manifests that args name. The argument "-" reads from stdin.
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
		used: map[string]bool{}, unreadFiles: map[string]string{}, NamespaceLabels: map[string]untyped.Fields{}}
}

// Failure describes a chart or kustomization that could not be fetched or rendered, or was rendered only in part.
type Failure struct {
	Name string
	Err  error
	// Tolerated is set if the part was reached only through a reference, so that the arguments themselves are valid.
	Tolerated bool
	// Namespaces are the namespaces in which the part may create objects, or nil if they are not known.
	Namespaces []string
}

// brokenError marks a mistake in the input, as opposed to a limitation of this program's rendering.
type brokenError struct{ error }

func isBroken(err error) bool {
	_, is := errors.AsType[brokenError](err)
	return is
}

// BrokenSince compares s with an earlier version of the input. It returns an error for each Flux or Argo CD object
// whose manifests cannot be rendered in s because of a mistake in the input. It skips objects that already failed to
// render in the earlier version.
func (s *Set) BrokenSince(earlier *Set) (errs []error) {
	for _, id := range lists.SortedKeys(s.broken) {
		switch err, had := earlier.Referred[id]; {
		case !had:
			errs = append(errs, fmt.Errorf("%s is new, and cannot be rendered: %w", id, s.broken[id]))
		case err == nil && earlier.broken[id] == nil:
			errs = append(errs, fmt.Errorf("%s can no longer be rendered: %w", id, s.broken[id]))
		}
	}
	return errs
}

// fail decides whether reading continues after the chart or kustomization at path failed to render with the error err.
// Normally it returns err. If the input is read as a GitOps repository (Options.Repository), it adds the error to
// s.Failed and returns nil, so that reading continues.
func (s *Set) fail(path string, err error) error {
	if !s.options.Repository {
		return err
	}
	s.Failed = append(s.Failed, Failure{Name: path, Err: err})
	return nil
}

// finish completes the Set after all arguments were read. If Options.Repository is set, it renders the manifests that
// Flux and Argo CD objects refer to, and lists the configuration files that were not read. It returns an error if some
// rendering failed and no manifest was read at all.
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
		message := fmt.Sprintf("%s (not read: %s)", summarizeNames(s.skippedByReason[why]), why)
		s.Skipped = append(s.Skipped, s.displayPaths(message))
	}
}

// unreadFinding returns a finding that reports an unread part of the input, with the text "<what> was not read: <why>".
// key is a path or a name. Its last path element becomes Finding.Key, which identifies the finding when two versions of
// the input are compared.
func unreadFinding(what, key, why string) finding.Finding {
	return finding.Finding{Check: finding.InputNotRead, Key: filepath.Base(key),
		Text: escape.Line(fmt.Sprintf("%s was not read: %s", filepath.ToSlash(what), why))}
}

// summarizeNames joins the first ten names with commas. A longer list ends with ", and N more".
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
		data, err := manifest.All(stdin)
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
	s.skippedByReason[why] = append(s.skippedByReason[why], escape.Line(filepath.ToSlash(path)))
}

// apiVersionLine matches a line that starts with "apiVersion:", which most manifests have.
var apiVersionLine = regexp.MustCompile(`(?m)^apiVersion:`)

// hasObjects reports whether data looks like Kubernetes manifests, rather than a chart's values or a tool's settings. A
// malformed file counts if it mentions apiVersion.
func hasObjects(data []byte) bool {
	text := manifest.Text(data)
	if apiVersionLine.Match(text) {
		return true
	}
	f := manifest.Read(text)
	return (len(f.Errors) > 0 && bytes.Contains(text, []byte("apiVersion"))) ||
		slices.ContainsFunc(f.Objects, func(o manifest.Object) bool {
			var has struct{ APIVersion, Kind, Metadata any }
			_ = json.Unmarshal(o.JSON, &has) // a document that is not a map leaves all fields nil
			return has.APIVersion != nil || (has.Kind != nil && has.Metadata != nil)
		})
}

// readDirectory reads the manifests and charts in dir and its subdirectories. It does not render kustomizations.
// Instead, it appends their directories to *kustomizationDirs.
func (s *Set) readDirectory(dir string, kustomizationDirs *[]string) error {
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
			*kustomizationDirs = append(*kustomizationDirs, path)
		case info.IsDir() && isLibrary(path):
			s.skip(path, "a library chart")
		case info.IsDir() && isChart(path):
			if err = s.readChart(path); errors.Is(err, errNoHelm) {
				s.skip(path, "a Helm chart, and helm is not installed: "+s.helmCommandLine(path))
				s.Unread = append(s.Unread, unreadFinding(s.displayPaths(path), path, "helm is not installed"))
				err = nil
			}
		case info.IsDir():
			err = s.readDirectory(path, kustomizationDirs)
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
	data, err := manifest.ReadFile(path)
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
