package checks

import (
	"towtank/internal/try/facts"
	"towtank/internal/try/finding"
	"towtank/internal/try/model"
)

var connectionFails = &Check{
	ID:         finding.ConnectionFails,
	Level:      finding.Error,
	Rule:       finding.ConnectionFails,
	Acceptable: true,
	Doc:        "A connection fails, and no policy is the reason.",
	Remedy:     "Change the field that the message names.",
	Run: func(p *Pass) {
		// An object that accepts its failures must not hide those of others with the same cause.
		var others []*facts.Line
		for _, l := range p.Lines {
			if p.Plan.Ignores(l.Object, finding.ConnectionFails) {
				reportFailures(p, []*facts.Line{l}, nil)
			} else {
				others = append(others, l)
			}
		}
		reportFailures(p, others, p.General)
	},
}

// reportFailures adds findings for the connections to the given target ports that fail for a reason other than a
// policy. generalCauses lists further failures, which belong to no target. Each cause is reported once, for the first
// target that has it.
func reportFailures(p *Pass, lines []*facts.Line, generalCauses []*facts.Cause) {
	var reasons facts.Reasons
	var objects []string
	note := func(object string, why *facts.Cause) {
		if why.Verdict == facts.Unreached && reasons.Number(why) > len(objects) {
			objects = append(objects, object)
		}
	}
	for _, l := range lines {
		for _, g := range l.Groups {
			if l.IsShown() && g.Broken && hasRequiredClient(p, l, g) {
				for _, why := range g.Causes {
					note(l.Object, why)
				}
			}
		}
	}
	for _, why := range generalCauses {
		note("", why)
	}
	for i, text := range reasons.Sentences()[:len(objects)] {
		p.Report(objects[i], "", "", "%s", text)
	}
}

// hasRequiredClient reports whether g.Clients includes a client whose connections to the target port l must work. Two
// kinds of client qualify: a tested workload of the manifests, and a client that is not a Pod and needs no route to Pod
// IPs to use l (see facts.Line.IsEntryFor).
func hasRequiredClient(p *Pass, l *facts.Line, g facts.Group) bool {
	for i := range g.Clients.All() {
		if from := p.Clients[i]; from.Kind == model.FromWorkload || l.IsEntryFor(from) {
			return true
		}
	}
	return false
}
