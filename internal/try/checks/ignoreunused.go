package checks

import (
	"towtank/internal/try/finding"
	"towtank/internal/try/plan"
	"towtank/lib/lists"
)

var ignoreUnused = &Check{
	ID:    "ignore-unused",
	Level: finding.Warning,
	Doc: "The annotation towtank/ignore names a check that does not exist, cannot be turned off, or has no " +
		"finding about the object.",
	Remedy: "Correct the ID, or remove it from the annotation.",
}

// reportUnusedIgnores adds a finding for each check ID in a towtank/ignore annotation that is invalid or suppresses no
// finding. The caller must have run all checks first. An ID never counts as unused if its findings come from another
// package, because those findings depend on the command's options.
//
// idsByObject maps the ID of each object to the check IDs in its annotation. withoutErrors is true if the checks with
// the level Error did not run.
func (p *Pass) reportUnusedIgnores(idsByObject map[string][]string, withoutErrors bool) {
	used := map[[2]string]bool{}
	for _, f := range p.findings {
		for _, object := range append([]string{f.Object}, f.Others...) {
			used[[2]string{object, f.Check}] = true
		}
	}
	p.check = ignoreUnused
	for _, object := range lists.SortedKeys(idsByObject) {
		for _, id := range idsByObject[object] {
			const field = "metadata.annotations"
			isAcceptableError := checksByID()[id] != nil && checksByID()[id].Acceptable
			if isAcceptableError && withoutErrors {
				continue
			}
			if err := CanTurnOff(id); err != nil && !isAcceptableError {
				p.Report(object, field, id, "%s: %s: %v", object, plan.IgnoreAnnotation, err)
			} else if !used[[2]string{object, id}] && checksByID()[id].Run != nil && p.Namespace == "" {
				p.Report(object, field, id, "%s: %s: %s has no finding about this object", object,
					plan.IgnoreAnnotation, id)
			}
		}
	}
}
