package runner

import (
	"fmt"
	"slices"
	"time"

	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim/kube"
)

// A step that passes must have had a subject; see package subject. This file connects the Runner to that package. The
// files subjectactions.go, subjecttraffic.go, subjectstream.go and subjectstate.go say when a step has no subject.

// subjects finds the steps that checked or changed nothing, and records them in its Ledger. The Runner reports each
// step to it. The methods that the Runner calls do nothing if the receiver is nil.
type subjects struct {
	*subject.Ledger
	tank      Tank
	resolver  *resolver
	matcher   *matcher
	explainer *explainer
	file      *lang.File
	fileOpts  *lang.Options
	instances []lang.Instance

	history    *subject.History
	conditions *subject.Conditions
	selectors  subject.Selectors
	standbys   subject.Standbys

	// lastChange is the last step that may have changed what happens to packets, and lastDirectChange the last one
	// that did not need an agent's write for that.
	lastChange, lastDirectChange change
	// hasRunSinceChange is set if a step that lets time pass has followed lastChange, and isSettled if a settle step has.
	hasRunSinceChange, isSettled bool
	// unseenChange is the first step since time last passed that needs time to take effect, or the zero value.
	unseenChange change
	// writesAPI is set while the current step has called withAPI, and changedAPI if such a call has written anything.
	writesAPI, changedAPI bool
	// lastText is the text of the last step.
	lastText string
	// losses counts the connections that got no reply.
	losses int
	// rejected holds the manifests that the API server has rejected, as a step expected.
	rejected [][]byte
	// appliedDirectories has the directories from which a step has applied a file.
	appliedDirectories map[string]bool
	// absentTexts has the texts of the file's "lacks" expectations, and whether a dump has had each of them.
	absentTexts      map[string]bool
	firstHostCommand subject.Step
}

// change is a step that has changed the cluster.
type change struct {
	// number counts the changes from 1.
	number int
	line   int
	text   string
	at     time.Duration
}

func (c change) String() string { return fmt.Sprintf("line %d (%s)", c.line, c.text) }

// judgesSubjects reports whether the whole file runs, and was written by a person. The random steps of a generated file
// often have no subject.
func (o *Options) judgesSubjects() bool {
	return !o.NoEnd && o.StopAfter == 0 && !o.CheckProbes && o.Judge == nil
}

// followSubjects starts to record whether steps have a subject. The backend must exist.
func (r *Runner) followSubjects() {
	x := &subjects{
		Ledger:    &subject.Ledger{},
		tank:      r.tank,
		resolver:  r.resolver,
		matcher:   r.matcher,
		explainer: r.explainer,
		file:      r.file,
		fileOpts:  &r.fileOpts,
		instances: r.instances,
	}
	r.tank.API(func(k *kube.Cluster) { x.history = subject.NewHistory(k) })
	x.conditions = subject.NewConditions(x.history)
	x.appliedDirectories = map[string]bool{}
	x.absentTexts = absentTexts(r.instances)
	r.subjects = x
}

// Subjects returns the Ledger in which the run records steps without a subject. The recording starts with the first
// call. Package tank uses it.
func (l *Live) Subjects() *subject.Ledger {
	if l.r.subjects == nil {
		l.r.followSubjects()
	}
	return l.r.subjects.Ledger
}

// History returns the record of the objects that have existed since the first call of Subjects.
func (l *Live) History() *subject.History {
	l.Subjects()
	l.r.subjects.recordMachines()
	return l.r.subjects.history
}

// Changed tells the run that the caller has changed API objects itself, as the given line would.
func (l *Live) Changed(line lang.Line) {
	if x := l.r.subjects; x != nil {
		x.recordChange(line.Step, line.Number, l.r.tank.Now())
	}
}

func (x *subjects) recordChange(step lang.Step, line int, at time.Duration) {
	x.lastChange = change{number: x.lastChange.number + 1, line: line, text: step.String(), at: at}
	x.hasRunSinceChange = false
	x.isSettled = false
	if !actsThroughAgents(step) {
		x.lastDirectChange = x.lastChange
	}
}

// Verdicts judges the steps so far, and returns a verdict for each call without a subject. It stops the streams.
func (l *Live) Verdicts() []subject.Verdict {
	l.r.stopStreams()
	return l.r.subjects.verdicts(l.r.checks > 0)
}

func (x *subjects) recordMachines() {
	for _, m := range slices.Concat(x.tank.Nodes(), x.tank.Externals()) {
		x.history.AddAddresses(slices.Concat(m.Addrs, m.Gateways)...)
	}
}

// beforeStep collects the facts that the step is about to change.
func (x *subjects) beforeStep(step lang.Step) {
	if x == nil {
		return
	}
	x.writesAPI = false
	x.changedAPI = false
	switch st := step.(type) {
	case lang.Fail, lang.NodeRemove:
		x.countFaults()
	case lang.NodeDown:
		x.checkStandby(st.Node)
	case lang.NodeShutdown:
		x.checkStandby(st.Node)
		if n, err := x.resolver.node(st.Node); err == nil && x.conditions.IsOff(n.Name) {
			x.Lacks(subject.WrongState.Textf("%s is already off", n.Name))
		}
	case lang.PodReady:
		x.checkReadiness(st)
	case lang.NodeUp, lang.NodeChange:
		x.recordMachines()
	}
	if sendsPackets(step) {
		x.conditions.Active()
	}
	if letsTimePass(step) || hasExpectation(step) {
		x.tank.API(x.selectors.Update)
	}
}

// afterStep ends the round of a step that has run. It fails s if a pass would contradict the manual.
func (x *subjects) afterStep(in *lang.Instance, s *Step, began time.Duration) {
	if x == nil {
		return
	}
	step := identify(in, s)
	x.checkAction(in.Step, step)
	x.checkState(in.Step, s)
	if v, found := x.Contradiction(); found && s.Outcome != Fail {
		s.failFor(v)
	}
	step.Failed = s.Outcome == Fail
	x.EndRound(step)

	if letsTimePass(in.Step) {
		if _, runsEvents := in.Step.(lang.StepEvents); runsEvents || x.tank.Now() > began { // settle may do nothing
			x.conditions.Active()
		}
		x.unseenChange = change{}
		x.hasRunSinceChange = true
		x.standbys.TimePasses()
	}
	if _, isHost := in.Step.(lang.Host); isHost || letsTimePass(in.Step) {
		x.lookForAbsentTexts()
	}
	if _, isSettle := in.Step.(lang.Settle); isSettle {
		x.isSettled = true
	}
	if !changesTraffic(in.Step, s) || (x.writesAPI && !x.changedAPI) || x.ChangedNothing() {
		return
	}
	x.recordChange(in.Step, s.Line, began)
	if needsTime(in.Step) && x.unseenChange.line == 0 {
		x.unseenChange = x.lastChange
	}
}

func identify(in *lang.Instance, s *Step) subject.Step {
	return subject.Step{Line: s.Line, Index: s.Index, Text: s.Text, Command: lang.Command(in.Step), NoOp: in.Line.NoOp}
}

// dropRound forgets what a step has reported that did not run to its end.
func (x *subjects) dropRound() {
	if x != nil {
		x.DropRound()
	}
}

// failFor marks s as failed, because it had no subject.
func (s *Step) failFor(v subject.Verdict) {
	s.Outcome = Fail
	s.TimedOut = false
	s.Why = v.Message
	s.NoSubject = string(v.Reason)
}

// verdicts judges all steps so far. The streams must have stopped. hasChecks is set if any step had an expectation.
func (x *subjects) verdicts(hasChecks bool) []subject.Verdict {
	if x == nil {
		return nil
	}
	x.countFaults()
	x.recordMachines()
	x.tank.API(x.selectors.Update)
	verdicts := x.Judge()
	if f := x.excusedLoss(hasChecks); f.Found() && !x.firstHostCommand.NoOp {
		verdicts = append(verdicts, x.VerdictOf(x.firstHostCommand, "", f))
	}
	for _, m := range unusedManifests(x.file, x.instances) {
		step := subject.Step{Line: m.Number, Index: len(x.instances), Text: "-- " + m.Name + " --"}
		verdicts = append(verdicts, x.VerdictOf(step, "", subject.NeverApplied.Textf("no line applies %s", m.Name)))
	}
	return verdicts
}

// judgeSubjects fails the lines that had no subject, or adds notes about them to the run's result.
func (r *Runner) judgeSubjects() {
	for _, v := range r.subjects.verdicts(r.checks > 0) {
		if !v.Fails {
			r.notes = append(r.notes, Note{Line: v.Step.Line, Step: v.Step.Text, Reason: string(v.Reason), Text: v.Message})
			continue
		}
		s := Step{File: r.file.Name, Line: v.Step.Line, Index: v.Step.Index, Text: v.Step.Text, Time: r.tank.Now()}
		s.failFor(v)
		r.failed++
		r.observer.Step(s)
	}
}

// unusedManifests returns the embedded files that no step names, on any backend.
func unusedManifests(f *lang.File, steps []lang.Instance) []lang.Manifest {
	isUsed := map[string]bool{}
	for i := range steps {
		switch st := steps[i].Step.(type) {
		case lang.Apply:
			isUsed[st.File] = true
		case lang.Delete:
			isUsed[st.File] = true
		case lang.CNI:
			isUsed[st.Conf] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(f.Files), func(m lang.Manifest) bool { return m.Beside || isUsed[m.Name] })
}
