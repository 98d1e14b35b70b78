package inputs

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/lib/escape"
	"towtank/lib/manifest"
)

const (
	chartFile        = "Chart.yaml"
	requirementsFile = "requirements.yaml" // has the dependencies of a chart with apiVersion v1
)

func isChart(dir string) bool {
	_, err := os.Stat(filepath.Join(dir, chartFile))
	return err == nil
}

// isLibrary reports whether the Helm chart in dir is a library chart, which only has templates for other charts. Helm
// refuses to render such a chart.
func isLibrary(dir string) bool {
	var chart struct{ Type string }
	data, _ := manifest.ReadFile(filepath.Join(dir, chartFile)) // helm reports any error
	for _, o := range manifest.Read(data).Objects {
		_ = yaml.Unmarshal(o.JSON, &chart)
	}
	return chart.Type == "library"
}

var errNoHelm = errors.New("helm is not installed")

func (s *Set) helmCommandLine(path string) string {
	return "helm template " + escape.Word(path) + " | towtank try -"
}

// readChart renders the chart at path with Options.Release, and adds the output to s.Files.
func (s *Set) readChart(path string) error {
	s.Charts++
	data, err := s.renderChart(path, s.options.Release)
	if errors.Is(err, errNoHelm) {
		return fmt.Errorf("%s: found a Helm chart, and %w; with it: %s", path, err, s.helmCommandLine(path))
	} else if err != nil {
		return s.fail(path, fmt.Errorf("%s: %w\nto give the chart values, use --values or --set", path, err))
	}
	return s.add(path+Rendered, data)
}

// renderChart runs helm template on the chart at path, using the helm program in the user's PATH, and returns the
// output. If the chart's charts/ directory lacks dependencies, it adds the ones that it can find to a temporary copy of
// the chart.
func (s *Set) renderChart(path string, r Release) ([]byte, error) {
	helm, err := exec.LookPath("helm")
	if err != nil {
		return nil, errNoHelm
	}
	scratch, err := newTempDir()
	if err != nil {
		return nil, err
	}
	defer removeTempDir(scratch)
	complete := path
	unbuilt, missing := s.findUnbuiltDependencies(path)
	if len(unbuilt) > 0 || r.withoutDefaults {
		complete = filepath.Join(scratch.Name(), "chart")
		if err := s.assembleChart(path, complete, new(int)); err != nil {
			return nil, err
		}
	}
	if r.withoutDefaults {
		_ = scratch.Remove(filepath.Join("chart", "values.yaml")) // it is a link, and the chart need not have the file
	}
	args, err := s.helmArguments(complete, r, scratch)
	if err != nil {
		return nil, err
	}
	// To validate the values, helm would download the schemas that values.schema.json refers to.
	const noSchema = "--skip-schema-validation"
	data, stderr, err := runHelm(helm, append(args, noSchema))
	if err != nil && strings.Contains(stderr, "unknown flag: "+noSchema) { // before Helm 3.16
		data, stderr, err = runHelm(helm, args)
	}
	if err != nil && missing != nil {
		return nil, fmt.Errorf("%w\nhelm template: %w: %s", missing, err, stderr)
	} else if err != nil {
		return nil, brokenError{fmt.Errorf("helm template: %w: %s", err, stderr)}
	}
	s.used[realPath(path)] = true
	return data, nil
}

func runHelm(helm string, args []string) (data []byte, messages string, err error) {
	var stderr bytes.Buffer
	command := exec.Command(helm, args...)
	command.Stderr = &stderr
	// The port of this proxy is invalid, so a request to another machine fails before any connection or lookup.
	const nowhere = "http://127.0.0.1:65536"
	command.Env = append(os.Environ(), "HTTP_PROXY="+nowhere, "HTTPS_PROXY="+nowhere, "NO_PROXY=", "no_proxy=")
	out, err := command.StdoutPipe()
	if err == nil {
		err = command.Start()
	}
	if err != nil {
		return nil, "", err
	}
	if data, err = manifest.All(out); err != nil {
		_ = command.Process.Kill() // its output is too large or unreadable
	}
	err = cmp.Or(err, command.Wait())
	lines := slices.DeleteFunc(strings.Split(strings.TrimSpace(stderr.String()), "\n"),
		// assembleChart created the links
		func(line string) bool { return strings.Contains(line, "found symbolic link in path") })
	return data, strings.Join(lines, "\n"), err
}

// dependency is an entry in the list of a Helm chart's dependencies.
type dependency struct{ Name, Version, Repository string }

// directory returns the path in the dependency's file:// repository URL, which is usually relative to the parent chart.
// It returns "" if the dependency has no file:// URL.
func (d dependency) directory() string {
	if dir, ok := strings.CutPrefix(d.Repository, "file://"); ok {
		return dir
	}
	return ""
}

func dependenciesIn(data []byte) []dependency {
	var chart struct{ Dependencies []dependency }
	for _, o := range manifest.Read(data).Objects {
		_ = yaml.Unmarshal(o.JSON, &chart) // helm reports any error
	}
	return chart.Dependencies
}

func dependenciesOf(chart string, files ...string) (all []dependency) {
	for _, name := range files {
		data, _ := manifest.ReadFile(filepath.Join(chart, name)) // all are optional
		all = append(all, dependenciesIn(data)...)
	}
	return all
}

// findUnbuiltDependencies finds on disk the dependencies of a Helm chart that are missing from its charts/ directory,
// as they are before helm dependency build. chart is the chart's directory. A file:// dependency is taken from its
// path. A remote dependency is taken from charts/ in the work tree if that has the archive of the same version, which
// helps when the chart comes from a git revision. Otherwise findChart looks for it.
//
// The keys of pathsByName are the names that the dependencies must have in charts/, and the values are their current
// paths. firstErr is the error for the first remote dependency that was not found.
func (s *Set) findUnbuiltDependencies(chart string) (pathsByName map[string]string, firstErr error) {
	pathsByName = map[string]string{}
	built, _ := os.ReadDir(filepath.Join(chart, "charts")) // it is optional
	locked := dependenciesOf(chart, "Chart.lock", "requirements.lock")
	for _, d := range dependenciesOf(chart, chartFile, requirementsFile) {
		isBuilt := func(e os.DirEntry) bool {
			version, ok := strings.CutPrefix(e.Name(), d.Name+"-")
			return e.Name() == d.Name || (ok && archiveVersion.MatchString(version))
		}
		if i := slices.IndexFunc(locked, func(l dependency) bool { return l.Name == d.Name }); i >= 0 {
			d.Version = locked[i].Version
		}
		archive := d.Name + "-" + d.Version + ".tgz"
		switch dir := d.directory(); {
		case slices.ContainsFunc(built, isBuilt), strings.ContainsAny(archive, `/\`), !filepath.IsLocal(d.Name):
		case filepath.IsAbs(dir):
			pathsByName[d.Name] = dir
		case dir != "":
			pathsByName[d.Name] = filepath.Join(chart, dir)
		default:
			inWorkTree := cmp.Or(s.workTreePath(chart), chart)
			path := filepath.Join(inWorkTree, "charts", archive)
			_, err := os.Stat(path)
			if err != nil {
				path, err = s.findChart(remoteChart{d.Repository, d.Name, d.Version},
					realPath(chart), realPath(inWorkTree))
			}
			if err != nil {
				firstErr = cmp.Or(firstErr, err)
			} else if isChart(path) {
				pathsByName[d.Name] = path
			} else {
				pathsByName[archive] = path
			}
		}
	}
	return pathsByName, firstErr
}

var archiveVersion = regexp.MustCompile(`^v?\d+\.\d.*\.tgz$`)

// maxUnbuilt limits the number of dependencies that are assembled for one chart, because they may form a cycle.
const maxUnbuilt = 200

// assembleChart imitates helm dependency build without modifying the chart. It creates targetDir, and fills it with
// symbolic links to the chart's files. It then adds the missing dependencies recursively. *count is the number of
// charts assembled so far.
func (s *Set) assembleChart(chart, targetDir string, count *int) error {
	*count++
	if *count > maxUnbuilt {
		return fmt.Errorf("found more than %d local dependencies, allowed: %[1]d, and no cycle", maxUnbuilt)
	}
	chart, err := filepath.Abs(chart)
	if err != nil {
		return err
	}
	if info, err := os.Stat(chart); err != nil {
		return err
	} else if !info.IsDir() {
		return os.Symlink(chart, targetDir)
	}
	s.used[realPath(chart)] = *count > 1 || s.used[realPath(chart)] // a dependency
	if err := os.MkdirAll(filepath.Join(targetDir, "charts"), 0o700); err != nil {
		return err
	}
	for _, dir := range []string{".", "charts"} {
		entries, _ := os.ReadDir(filepath.Join(chart, dir)) // helm reports what is missing
		for _, e := range entries {
			if name := filepath.Join(dir, e.Name()); name != "charts" {
				err = cmp.Or(err, os.Symlink(filepath.Join(chart, name), filepath.Join(targetDir, name)))
			}
		}
	}
	unbuilt, _ := s.findUnbuiltDependencies(chart) // helm reports what is missing
	for name, from := range unbuilt {
		if err == nil {
			err = s.assembleChart(from, filepath.Join(targetDir, "charts", name), count)
		}
	}
	return err
}
