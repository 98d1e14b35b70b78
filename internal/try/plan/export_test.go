package plan

import "towtank/scenarios/lang"

// FoldedAlways is like New, but folds an input of any size.
func FoldedAlways(files ...lang.Manifest) (*Plan, error) {
	return buildPlan(Real{}, 0, false, "", files)
}
