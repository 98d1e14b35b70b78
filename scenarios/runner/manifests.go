package runner

import (
	"errors"
	"fmt"
	"path"
	"slices"
	"strings"

	"towtank/lib/manifest"
	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// applyFile runs an apply step.
func (r *Runner) applyFile(in *lang.Instance, t lang.Apply, s *Step) error {
	data, ok := in.Data(t.File)
	if !ok {
		return callErrorf("no file %q in the archive", t.File)
	}
	parts := manifest.Parts(t.File, data)
	results, err := r.writeParts(parts, func(k *kube.Cluster, p manifest.Part) ([]kube.Result, error) {
		if t.Expect != nil && t.Expect.Fail {
			return k.ApplyWithWebhooks(p.Data, p.Name)
		}
		return k.Apply(p.Data, p.Name)
	})
	noteIgnoredObjects(s, results)
	if lost := lostObjects(parts); lost != nil {
		err = errors.Join(lost, err)
	}
	r.subjects.checkApplied(t, data, results, err)
	r.checkSubdirectories(parts, manifest.SkippedDirectories(data))
	return checkAPIResult(s, t.Expect, err)
}

// checkSubdirectories reports, at the end of the run, the skipped subdirectories from which no line has applied a file.
func (r *Runner) checkSubdirectories(applied []manifest.Part, skipped []string) {
	x := r.subjects
	if x == nil {
		return
	}
	for _, p := range applied {
		x.appliedDirectories[path.Dir(p.Name)] = true
	}
	if len(skipped) == 0 {
		return
	}
	x.Later(func() subject.Finding {
		missing := slices.DeleteFunc(slices.Clone(skipped), func(dir string) bool { return x.appliedDirectories[dir] })
		if len(missing) == 0 {
			return subject.Finding{}
		}
		return subject.FilesSkipped.Textf("apply reads no subdirectory, so it skipped the manifests in %s",
			strings.Join(missing, ", "))
	})
}

// lostObjects returns an error for each place where two manifests lack the line --- between them. Like kubectl, the
// API server merges them into one object.
func lostObjects(parts []manifest.Part) error {
	var errs []error
	for _, p := range parts {
		for _, problem := range manifest.MissingSeparators(p.Data) {
			errs = append(errs, fmt.Errorf("%s:%d: %s", p.Name, problem.Line, problem.Text))
		}
	}
	return errors.Join(errs...)
}

// deleteFile runs a delete step that names a file or a directory.
func (r *Runner) deleteFile(in *lang.Instance, name string) error {
	data, ok := in.Data(name)
	if !ok {
		return callErrorf("no file %q in the archive", name)
	}
	parts := manifest.Parts(name, data)
	slices.Reverse(parts)
	_, err := r.writeParts(parts, func(k *kube.Cluster, p manifest.Part) ([]kube.Result, error) {
		return k.DeleteFile(p.Data, p.Name)
	})
	return asRejected(err)
}

// writeParts calls write for each file, and joins the results and the errors.
func (r *Runner) writeParts(parts []manifest.Part,
	write func(*kube.Cluster, manifest.Part) ([]kube.Result, error)) (all []kube.Result, err error) {
	err = r.withAPI(func(k *kube.Cluster) error {
		var errs []error
		for _, p := range parts {
			results, err := write(k, p)
			all = append(all, results...)
			errs = append(errs, err)
		}
		return errors.Join(errs...)
	})
	// A custom resource changes without a new version of the API.
	isChanged := func(res kube.Result) bool { return res.NoEffect && res.Action != "unchanged" }
	if r.subjects != nil && slices.ContainsFunc(all, isChanged) {
		r.subjects.changedAPI = true
	}
	return all, err
}
