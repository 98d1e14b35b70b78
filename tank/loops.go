package tank

import (
	"slices"
	"strings"

	"towtank/scenarios/lang"
)

// loop is a range of recorded steps that repeats the same attempt of a wait. The scenario shows it as a for loop. One
// long advance step would not repeat the run, because each step reseeds the simulator's random choices.
type loop struct {
	start  int // index of the first step in Tank.file.Lines
	length int // steps in one attempt
	count  int // attempts
}

func (l loop) end() int { return l.start + l.length*l.count }

// savedLines returns how many lines shorter the for loop is than its steps, or 0 if it is not shorter.
func (l loop) savedLines() int {
	const braces = 2
	return max(0, l.length*(l.count-1)-braces)
}

// extendLoop marks the recorded steps from index start onwards as one unsuccessful attempt of a wait.
func (k *Tank) extendLoop(start int) {
	k.lock.Lock()
	defer k.lock.Unlock()
	attempt := k.file.Lines[start:]
	if slices.ContainsFunc(attempt, func(l lang.Line) bool { return !fitsInLoop(l.Step) }) {
		return
	}
	if len(k.loops) > 0 {
		last := &k.loops[len(k.loops)-1]
		if last.end() > start { // the attempt contains another wait
			return
		}
		sameStep := func(a, b lang.Line) bool { return a.Step.String() == b.Step.String() }
		if last.end() == start && slices.EqualFunc(k.file.Lines[start-last.length:start], attempt, sameStep) {
			last.count++
			return
		}
	}
	k.loops = append(k.loops, loop{start: start, length: len(attempt), count: 1})
}

// fitsInLoop reports whether a step certainly means the same inside a loop, where "$" starts a variable both in the
// step and in its manifest.
func fitsInLoop(step lang.Step) bool {
	_, isAdvance := step.(lang.Advance)
	return isAdvance || (isReadOnly(step) && !strings.Contains(step.String(), "$"))
}

// nextLineNumber returns the line that the next step will have in the scenario's text. The caller must hold k.lock.
func (k *Tank) nextLineNumber() int {
	number := len(k.file.Lines) + 1
	for _, l := range k.loops {
		number -= l.savedLines()
	}
	return number
}

// scenarioText formats the recorded scenario, with its loops. The caller must hold k.lock.
func (k *Tank) scenarioText() string {
	f := k.file
	f.Lines = slices.Clone(f.Lines)
	for _, l := range slices.Backward(k.loops) {
		if l.savedLines() > 0 {
			folded := &lang.Loop{Var: "attempt", From: 1, To: l.count, Body: k.file.Lines[l.start : l.start+l.length]}
			f.Lines = slices.Replace(f.Lines, l.start, l.end(), lang.Line{Loop: folded})
		}
	}
	return string(f.Format())
}
