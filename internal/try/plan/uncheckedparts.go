package plan

import (
	"strings"

	"towtank/internal/try/finding"
	"towtank/internal/try/plan/unchecked"
	"towtank/internal/try/plan/untyped"
)

// findUnchecked adds to p.Unchecked the fields that may affect the network but are not evaluated. It must run before
// the method clean, which removes some of those fields.
func (p *Plan) findUnchecked() {
	in := unchecked.Input{
		Objects:         p.all,
		ByID:            p.byID,
		CustomObjects:   p.customObjects,
		Referred:        p.Real.Referred,
		HasAbsentParent: map[string]bool{},
		ParentGateways:  p.parentGateways,
		Translated:      map[*untyped.Object]bool{},
	}
	for id, route := range p.Routes {
		in.HasAbsentParent[id] = route.HasAbsentParent
	}
	for _, f := range p.Foreign {
		if o := p.customObjects[f.ID]; f.Computed != nil && o != nil && strings.HasSuffix(o.Kind, "NetworkPolicy") {
			in.Translated[o] = true
		}
	}
	p.Unchecked = append(p.Unchecked, in.Find()...)
}

// NotCheckedSince reports the changes since the plan of an earlier version that may affect the network, but that the
// simulation does not evaluate.
func (p *Plan) NotCheckedSince(earlier *Plan) []finding.Finding {
	return unchecked.Changes(earlier.Unchecked, p.Unchecked, p.all)
}
