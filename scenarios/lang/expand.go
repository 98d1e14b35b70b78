package lang

import (
	"fmt"
	"slices"
)

// Binding is a loop variable with its value in one iteration.
type Binding struct{ Var, Value string }

// Instance is one step of an unrolled file. A line outside loops yields one Instance, and a line in a loop yields one
// per iteration.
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

// Instance returns f.Lines[i] as an Instance, without unrolling the file. The line must be a plain step; its prefixes
// are ignored.
func (f *File) Instance(i int) Instance {
	return Instance{Line: &f.Lines[i], Step: f.Lines[i].Step, file: f}
}

// Expand unrolls the loops. The error, if any, is of type Errors.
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

// count returns the number of steps that lines have when unrolled, without unrolling them. It records an error if the
// steps, a loop's size or the nesting depth exceed their limits.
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

// instantiate substitutes vars into the template t of line l, and parses the result. It returns nil on an error, and
// reports only the first failing iteration of a line.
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

// filterBackends returns the backends in on that match only, and do not match except. A nil on, or an empty only, means
// all backends.
func filterBackends(on, only, except []string) []string {
	if len(only)+len(except) == 0 {
		return on
	}
	if on == nil {
		on = prefixBackends
	}
	out := []string{}
	for _, b := range on {
		if (len(only) == 0 || includes(only, b)) && !includes(except, b) {
			out = append(out, b)
		}
	}
	return out
}

// includes reports whether a name in list matches backend. The name netns also matches the kernel backend, which runs
// netns in a virtual machine. Both sim and kernel match SimKernel.
func includes(list []string, backend string) bool {
	if backend == SimKernel {
		return slices.Contains(list, "sim") || slices.Contains(list, Kernel)
	}
	return slices.Contains(list, backend) || (backend == "kernel" && slices.Contains(list, "netns"))
}
