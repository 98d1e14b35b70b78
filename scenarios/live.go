package scenarios

import (
	"slices"

	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// Do does one more step, as if the file had it in this line, and tells the observer of the run. The manifests are those
// that the step may name. The error says that it cannot be done as it is written, or that the tank has failed.
func (l *Live) Do(line lang.Line, manifests ...lang.Manifest) error {
	f := &lang.File{Name: l.r.file.Name, Lines: []lang.Line{line}, Files: slices.Concat(l.r.file.Files, manifests)}
	in := f.Instance(0)
	l.r.line = line.Number
	return l.r.instance(l.r.steps, &in)
}

// API runs f alone with the Kubernetes API.
func (l *Live) API(f func(*kube.Cluster)) { l.r.tank.API(f) }

// End does what the end of a file does, and tells the observer what is left over.
func (l *Live) End() error { return l.r.end() }
