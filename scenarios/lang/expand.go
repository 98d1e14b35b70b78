package lang

import (
	"fmt"
	"slices"
)

// Binding is a loop variable with its value in one iteration.
type Binding struct{ Var, Value string }

// Instance is one step of a scenario file after its loops are unrolled. A line outside loops yields one Instance, and a
// line in a loop yields one per iteration.
type Instance struct {
	// Line is the source line of the step.
	Line *Line
	// Iter holds the variables of the enclosing loops, outermost first.
	Iter []Binding
	Step Step

	file     *File
	backends []string // nil: all
}

// RunsOn reports whether the step runs on a backend.
func (in *Instance) RunsOn(backend string) bool {
	return in.backends == nil || slices.Contains(in.backends, backend)
}

// Data returns the manifest with the given name, after substituting the loop variables. It returns false if the file
// has no such manifest.
func (in *Instance) Data(name string) ([]byte, bool) {
	data, ok := in.file.Manifest(name)
	if !ok || len(in.Iter) == 0 {
		return data, ok
	}
	return []byte(substitute(string(data), in.Iter)), true
}

// Instance returns f.Lines[i] as an Instance, without unrolling the file's loops. The line must be a single step
// without loop variables. Its backend prefixes, such as [sim], are ignored.
func (f *File) Instance(i int) Instance {
	return Instance{Line: &f.Lines[i], Step: f.Lines[i].Step, file: f}
}

// Expand unrolls the file's loops, and returns all steps in the order in which they run. The error, if any, is of type
// Errors.
func (f *File) Expand() ([]Instance, error) {
	e := &expander{file: f}
	e.count(f.Lines, 1)
	if len(e.errors.list) == 0 {
		e.commandBytes(f.Lines, 0, false)
	}
	if len(e.errors.list) == 0 {
		e.lines(f.Lines, nil, nil)
	}
	return e.out, e.errors.err()
}

type expander struct {
	file   *File
	out    []Instance
	errors errorList
}

// count returns the number of steps that the given lines would have with their loops unrolled. It does not unroll them.
// It records an error if there are too many steps, if a loop has no or too many values, or if loops are nested too
// deeply.
func (e *expander) count(lines []Line, depth int) int {
	n := 0
	for i := range lines {
		switch l := &lines[i]; {
		case l.Step != nil:
			n++
		case l.Loop != nil && depth > MaxLoopDepth:
			e.errors.add(e.file.Name, l.Number, "for: loops nest at most %d deep", MaxLoopDepth)
		case l.Loop != nil && (l.Loop.size() < 1 || l.Loop.size() > MaxSteps):
			e.errors.add(e.file.Name, l.Number, "for %s: found %d values, allowed 1 to %d", l.Loop.Var, l.Loop.size(),
				MaxSteps)
		case l.Loop != nil:
			n += l.Loop.size() * max(1, e.count(l.Loop.Body, depth+1)) // empty iterations also cost time
			if n > MaxSteps {
				e.errors.add(e.file.Name, l.Number, "for %s: with this loop the file has %d steps, allowed are %d",
					l.Loop.Var, n, MaxSteps)
				return 0
			}
		}
	}
	if n > MaxSteps {
		e.errors.add(e.file.Name, 0, "the file has %d steps, allowed are %d", n, MaxSteps)
	}
	return n
}

func (e *expander) lines(lines []Line, vars []Binding, backends []string) {
	for i := range lines {
		l := &lines[i]
		on := filterBackends(backends, l.Only, l.Except)
		switch {
		case l.Loop != nil:
			for k := range l.Loop.size() {
				e.lines(l.Loop.Body, append(slices.Clip(slices.Clone(vars)), Binding{l.Loop.Var, l.Loop.value(k)}), on)
			}
		case l.Step != nil:
			step := l.Step
			if t, ok := step.(Template); ok {
				step = e.instantiate(l, t, vars)
				if step == nil {
					continue
				}
			}
			e.out = append(e.out, Instance{Line: l, Iter: vars, Step: step, file: e.file, backends: on})
		}
	}
}

// instantiate replaces the loop variables in the template t by their values in vars, and parses the result as a step.
// On an error, it returns nil and records the error for line l. Only the first failing iteration of a line is reported.
func (e *expander) instantiate(l *Line, t Template, vars []Binding) Step {
	if e.errors.has(l.Number) {
		return nil
	}
	a := newArgs(t.tokens.substitute(vars))
	step := a.parse()
	for _, text := range a.errs {
		e.errors.add(e.file.Name, l.Number, "%s (with %s)", text, formatBindings(vars))
	}
	if len(a.errs) > 0 {
		return nil
	}
	return step
}

func formatBindings(vars []Binding) string {
	s := ""
	for i, v := range vars {
		if i > 0 {
			s += ", "
		}
		s += fmt.Sprintf("%s=%s", v.Var, v.Value)
	}
	return s
}

// filterBackends returns those of the given backends that a line's prefixes allow. It keeps the backends that match
// onlyNames (the prefixes [NAME]) and do not match exceptNames (the prefixes [!NAME]). If onlyNames is empty, every
// backend matches it. A nil list of backends, as argument or result, means all backends.
func filterBackends(backends, onlyNames, exceptNames []string) []string {
	if len(onlyNames)+len(exceptNames) == 0 {
		return backends
	}
	if backends == nil {
		backends = prefixBackends
	}
	out := []string{}
	for _, b := range backends {
		if (len(onlyNames) == 0 || includes(onlyNames, b)) && !includes(exceptNames, b) {
			out = append(out, b)
		}
	}
	return out
}

// includes reports whether any name in the list matches the given backend. Besides equal names, "netns" matches the
// backend "kernel", which is netns inside a virtual machine. The backend SimKernel is matched by both "sim" and
// "kernel".
func includes(list []string, backend string) bool {
	if backend == SimKernel {
		return slices.Contains(list, "sim") || slices.Contains(list, Kernel)
	}
	return slices.Contains(list, backend) || (backend == "kernel" && slices.Contains(list, "netns"))
}
