package inputs

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"
	"strings"

	"sigs.k8s.io/yaml"

	"towtank/internal/try/plan/untyped"
)

// chartRequest is a message from the child process that runs kustomize to its parent. It requests rendering one entry
// of a kustomization's helmCharts, because the child process cannot run helm.
type chartRequest struct {
	// Home is the directory that may have the chart.
	Home string
	// Entry is the helmCharts entry as JSON. Values are the contents of values files; later ones override earlier ones.
	Entry  []byte
	Values [][]byte
}

// chartReply is the response to a chartRequest: the rendered objects and the chart's path, or an error.
type chartReply struct {
	YAML        []byte
	Path, Error string
	// Broken is set if Error is a mistake in the input, rather than a limitation such as an unavailable remote chart.
	Broken bool
}

// newChartRequest builds the request to render one entry of helmCharts. k is the kustomization that contains the entry,
// and dir is its directory. The values files are read in the order in which kustomize passes them to helm.
func (r *renderer) newChartRequest(dir string, k, entry untyped.Fields) (*chartRequest, error) {
	request := &chartRequest{Home: cmp.Or(k.Text("helmGlobals", "chartHome"), "charts")}
	if !filepath.IsAbs(request.Home) {
		request.Home = filepath.Join(dir, request.Home)
	}
	entry["namespace"] = cmp.Or(entry.Text("namespace"), k.Text("namespace"))
	request.Entry, _ = json.Marshal(entry) // it came from JSON
	inline, _ := yaml.Marshal(entry.Map("valuesInline"))
	const inlineFile = "\n" // no file has this name
	var files []string
	switch file, how := entry.Text("valuesFile"), entry.Text("valuesMerge"); {
	case entry["valuesInline"] == nil:
		files = []string{file}
	case how == "" || how == "override":
		files = []string{file, inlineFile}
	case how == "replace":
		files = []string{inlineFile}
	case how == "merge" && file != "":
		files = []string{inlineFile, file}
	default:
		return nil, fmt.Errorf("valuesMerge: found %q, allowed: override, replace, or merge with a valuesFile", how)
	}
	for _, name := range append(files, entry.Texts("additionalValuesFiles")...) {
		switch {
		case name == "":
		case name == inlineFile:
			request.Values = append(request.Values, inline)
		case remoteName.MatchString(name) || isFileOutside(dir, name):
			return nil, fmt.Errorf("its values %s are not in or below the directory of the kustomization", name)
		default:
			data, err := r.readLimited(filepath.Join(dir, name))
			if err != nil {
				return nil, brokenError{err}
			}
			request.Values = append(request.Values, data)
		}
	}
	return request, refuseFields(entry, "nameTemplate")
}

// inflate renders one Helm chart of the kustomization k, and returns the objects as YAML. entry is the chart's element
// in the kustomization's helmCharts, and dir is the kustomization's directory. inflate runs in the child process for
// kustomize, which cannot run helm, so it asks the parent process to render the chart.
func (r *renderer) inflate(dir string, k, entry untyped.Fields) ([]byte, error) {
	request, err := r.newChartRequest(dir, k, entry)
	if err != nil {
		return nil, err
	}
	reply := r.requestChart(request)
	if reply.Broken {
		return nil, brokenError{errors.New(reply.Error)}
	} else if reply.Error != "" {
		return nil, errors.New(reply.Error)
	}
	r.read[reply.Path] = true
	r.inputBytes.Add(int64(len(reply.YAML)))
	return reply.YAML, r.budget.Spend(reply.YAML)
}

// handleChartRequest finds and renders a Helm chart on behalf of the child process that runs kustomize. It is called in
// the parent process.
func (s *Set) handleChartRequest(request *chartRequest) chartReply {
	var entry untyped.Fields
	_ = json.Unmarshal(request.Entry, &entry) // the renderer has written it
	c := remoteChart{entry.Text("repo"), entry.Text("name"), entry.Text("version")}
	dir := filepath.Join(request.Home, c.name)
	if c.repository != "" && c.version != "" { // kustomize keeps each version of a downloaded chart apart
		dir = filepath.Join(request.Home, c.name+"-"+c.version, c.name)
	}
	var err error
	if inWorkTree := s.workTreePath(dir); inWorkTree != "" {
		s.pathAtRevision(inWorkTree)
		if c.repository != "" && c.version != "" && !isChart(dir) { // a download that git ignores
			dir = inWorkTree
		}
	}
	if !isChart(dir) && c.repository == "" {
		return chartReply{Broken: true, Error: fmt.Sprintf("it has no repo, and %s is no chart", dir)}
	} else if !isChart(dir) {
		if dir, err = s.findChart(c); err != nil {
			return chartReply{Error: err.Error()}
		}
	}
	release := Release{Name: entry.Text("releaseName"), Namespace: entry.Text("namespace"), values: request.Values}
	for _, version := range entry.Texts("apiVersions") {
		release.flags = append(release.flags, "--api-versions="+version)
	}
	if version := strings.TrimSpace(entry.Text("kubeVersion")); version != "" {
		release.flags = append(release.flags, "--kube-version="+version)
	}
	if entry["skipHooks"] == true {
		release.flags = append(release.flags, "--no-hooks")
	}
	data, err := s.renderChart(dir, release)
	if err != nil {
		return chartReply{Error: err.Error(), Broken: isBroken(err)}
	}
	return chartReply{YAML: data, Path: realPath(dir)}
}
