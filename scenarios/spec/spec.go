// Package spec runs scenario files in Go tests, see [RunFile], and selects their backend, see [On].
//
// Its scenario builder, [New], is deprecated in favour of package [towtank/tank], which runs each step at once and has
// Gomega matchers. The builder does nothing before Run, which prints the scenario, parses it back, and runs it with
// every seed. A Probe without a verdict such as [OK] asserts nothing.
package spec

import (
	"bytes"
	"fmt"
	"path"
	"runtime"
	"strings"
	"time"

	"towtank/lib/dedent"
	"towtank/scenarios/lang"
)

// T is the part of testing.TB that this package uses. *testing.T and GinkgoT() implement it.
type T interface {
	Helper()
	Name() string
	Fatalf(format string, args ...any)
	Errorf(format string, args ...any)
	Cleanup(func())
}

// Scenario builds a scenario step by step. Most methods append one step and return the Scenario, so that calls can be
// chained.
//
// Deprecated: Use package [towtank/tank].
type Scenario struct {
	t           T
	file        lang.File
	lines       *[]lang.Line // where new steps are appended: the file, or the innermost loop
	only        []string
	seeds       []uint64
	buildErrors []string
	ran         bool
}

// DefaultSeeds are the seeds that Run uses unless Seeds is called.
var DefaultSeeds = []uint64{1, 2, 3}

// New starts a scenario. A scenario that is never run fails its test.
//
// Deprecated: Use Start of package [towtank/tank].
func New(t T) *Scenario {
	t.Helper()
	s := &Scenario{t: t, seeds: DefaultSeeds}
	s.lines = &s.file.Lines
	s.file.Name = fileName(t.Name())
	t.Cleanup(func() {
		if !s.ran {
			t.Errorf("the scenario was built, but not run: call Run")
		}
	})
	return s
}

// fileName derives the scenario's file name from the name of the test.
func fileName(test string) string {
	name := strings.Map(func(r rune) rune {
		switch {
		case r >= 'a' && r <= 'z', r >= 'A' && r <= 'Z', r >= '0' && r <= '9', r == '-', r == '_':
			return r
		}
		return '-'
	}, test)
	return name + ".scenario"
}

// Seeds sets the random seeds with which Run runs the scenario, in place of DefaultSeeds.
func (s *Scenario) Seeds(seeds ...uint64) *Scenario {
	s.seeds = seeds
	return s
}

// Do adds steps written in the syntax of scenario files, one per line.
func (s *Scenario) Do(lines ...string) *Scenario {
	for _, text := range lines {
		for line := range strings.SplitSeq(text, "\n") {
			line = strings.TrimSpace(line)
			if line != "" {
				s.line(line)
			}
		}
	}
	return s
}

// line parses the text as one step or one comment, and appends it to the scenario. A parse error is recorded for Run to
// report.
func (s *Scenario) line(text string) {
	if strings.HasPrefix(text, "#") {
		*s.lines = append(*s.lines, lang.Line{Comment: text})
		return
	}
	parse := lang.ParseStep
	if s.inLoop() && strings.Contains(text, "$") {
		parse = func(text string) (lang.Step, error) { return lang.ParseTemplate(text) }
	}
	st, err := parse(text)
	if err != nil {
		s.buildErrorf("%v", err)
		return
	}
	*s.lines = append(*s.lines, lang.Line{Only: s.only, Step: st})
}

// buildErrorf records an error for Run to report, prefixed with the file and line of the calling test code.
func (s *Scenario) buildErrorf(format string, args ...any) {
	where := "?"
	for depth := 1; ; depth++ {
		_, file, line, ok := runtime.Caller(depth)
		if !ok {
			break
		}
		if !strings.Contains(file, "/scenarios/spec/") || strings.HasSuffix(file, "_test.go") {
			where = fmt.Sprintf("%s:%d", path.Base(file), line)
			break
		}
	}
	s.buildErrors = append(s.buildErrors, where+": "+fmt.Sprintf(format, args...))
}

func (s *Scenario) inLoop() bool { return s.lines != &s.file.Lines }

// step joins words with spaces, and adds the result as a step.
func (s *Scenario) step(words ...string) *Scenario {
	s.line(strings.Join(words, " "))
	return s
}

// Comment adds text to the scenario as comment lines.
func (s *Scenario) Comment(text string) *Scenario {
	for line := range strings.SplitSeq(text, "\n") {
		*s.lines = append(*s.lines, lang.Line{Comment: strings.TrimSpace("# " + line)})
	}
	return s
}

// On calls addSteps. The steps that this function adds to the scenario run only on the named backend.
func (s *Scenario) On(backend string, addSteps func()) *Scenario {
	old := s.only
	s.only = []string{backend}
	addSteps()
	s.only = old
	return s
}

// For adds a loop over the given values. It calls addSteps once, and the steps that this function adds form the loop's
// body. In those steps, $name is replaced by the current value.
func (s *Scenario) For(name string, values []string, addSteps func()) *Scenario {
	loop := &lang.Loop{Var: name, Values: values}
	old := s.lines
	s.lines = &loop.Body
	addSteps()
	s.lines = old
	*s.lines = append(*s.lines, lang.Line{Loop: loop, Only: s.only})
	return s
}

// Options sets cluster options, such as "ip=dual" or "traffic=noEncap".
func (s *Scenario) Options(settings ...string) *Scenario {
	return s.step(append([]string{"option"}, settings...)...)
}

// Nodes adds nodes with the given names. The k-th node has the IP address 172.18.0.(10+k).
func (s *Scenario) Nodes(names ...string) *Scenario {
	return s.step(append([]string{"nodes"}, names...)...)
}

// External adds a host outside the cluster, with options such as "serve=80/tcp" or "next=n2".
func (s *Scenario) External(name string, options ...string) *Scenario {
	return s.step(append([]string{"external", name}, options...)...)
}

// Label sets ("KEY=VALUE") or removes ("KEY-") labels of a node.
func (s *Scenario) Label(node string, changes ...string) *Scenario {
	return s.step(append([]string{"label", "node/" + node}, changes...)...)
}

// Pod creates a Pod on a node and starts it, with labels and options such as "app=web", "serve=53/udp" or
// "ready=false".
func (s *Scenario) Pod(pod, node string, options ...string) *Scenario {
	return s.step(append([]string{"pod", pod, "node=" + node}, options...)...)
}

// PodDelete stops a Pod and removes its object.
func (s *Scenario) PodDelete(pod string) *Scenario { return s.step("pod-delete", pod) }

// PodReady sets a Pod's readiness.
func (s *Scenario) PodReady(pod string, ready bool) *Scenario {
	return s.step("pod-ready", pod, fmt.Sprint(ready))
}

// PodTerminate sets a Pod's deletion timestamp. If keepServing is true, the Pod still serves while it terminates.
func (s *Scenario) PodTerminate(pod string, keepServing bool) *Scenario {
	if keepServing {
		return s.step("pod-terminate", pod)
	}
	return s.step("pod-terminate", pod, "serving=false")
}

// Namespace creates a Namespace with the given labels, or adds the labels to an existing Namespace.
func (s *Scenario) Namespace(name string, labels ...string) *Scenario {
	return s.step(append([]string{"namespace", name}, labels...)...)
}

// Apply creates or updates the objects of a manifest in YAML.
func (s *Scenario) Apply(yaml string) *Scenario {
	return s.step("apply", s.manifest([]byte(yaml)))
}

// ApplyRefused applies a YAML manifest, and expects the API server to reject at least one of its objects. The error
// must contain the given text.
func (s *Scenario) ApplyRefused(yaml, text string) *Scenario {
	return s.step("apply", s.manifest([]byte(yaml)), "expect", "error="+text)
}

// DeleteManifest deletes the objects of a manifest in YAML.
func (s *Scenario) DeleteManifest(yaml string) *Scenario {
	return s.step("delete", s.manifest([]byte(yaml)))
}

// manifest adds data to the scenario's files, unless an identical manifest is already there, and returns the file name.
func (s *Scenario) manifest(data []byte) string {
	data = append(bytes.TrimSpace(dedent.Tabs(data)), '\n')
	for _, m := range s.file.Files {
		if bytes.Equal(m.Data, data) {
			return m.Name
		}
	}
	name := fmt.Sprintf("%d.yaml", len(s.file.Files)+1)
	s.file.Files = append(s.file.Files, lang.Manifest{Name: name, Data: data})
	return name
}

// Delete deletes the object of the given kind. name is NAMESPACE/NAME or NAME.
func (s *Scenario) Delete(kind, name string) *Scenario { return s.step("delete", kind, name) }

// Patch applies a JSON merge patch to an object. Changes to the status go to the status subresource.
func (s *Scenario) Patch(kind, name, json string) *Scenario {
	return s.step("patch", kind, name, json)
}

// Endpoints creates the given number of endpoints for a Service that has no selector. The endpoints answer connections.
// They are spread round-robin over the named nodes, or over all nodes if none is named.
func (s *Scenario) Endpoints(service string, count int, nodes ...string) *Scenario {
	words := []string{"endpoints", service, fmt.Sprint(count)}
	if len(nodes) > 0 {
		words = append(words, "node="+strings.Join(nodes, ","))
	}
	return s.step(words...)
}

// Settle runs the cluster until no work is pending, and then checks the invariants.
func (s *Scenario) Settle() *Scenario { return s.step("settle") }

// Advance lets virtual time pass.
func (s *Scenario) Advance(d time.Duration) *Scenario { return s.step("advance", d.String()) }

// Mark resets the counts of the agents' writes. A later ExpectWrites counts only the writes after this step.
func (s *Scenario) Mark() *Scenario { return s.step("mark") }

// ExpectWrites checks how many writes a node's agent has made since Mark. The bounds have the form "switch=0" or
// "host<=2". With "unit=service/default/web", only the writes for that Kubernetes object count.
func (s *Scenario) ExpectWrites(node string, bounds ...string) *Scenario {
	return s.step(append([]string{"expect-writes", node}, bounds...)...)
}

// ExpectStatus expects status fields of an object to have the given values, such as "egressNode=n1" or
// "condition.Ready=True".
func (s *Scenario) ExpectStatus(kind, name string, fields ...string) *Scenario {
	return s.step(append([]string{"expect-status", kind, name}, fields...)...)
}

// ExpectEvent expects an Event with the given reason about an object.
func (s *Scenario) ExpectEvent(kind, name, reason string, options ...string) *Scenario {
	return s.step(append([]string{"expect-event", kind, name, "reason=" + reason}, options...)...)
}

// ExpectOwner expects the named node, and no other node, to have the address ip. In place of a name, pass "none" for no
// node, or "any" for exactly one node.
func (s *Scenario) ExpectOwner(ip, node string) *Scenario {
	return s.step("expect-owner", ip, "node="+node)
}

// Agent applies an operation to the agent of a node, such as stop, kill, start, restart, pause or resume.
func (s *Scenario) Agent(node, op string) *Scenario { return s.step("agent", node, op) }

// OVS applies an operation to the Open vSwitch of a node, such as restart, kill or start.
func (s *Scenario) OVS(node, op string) *Scenario { return s.step("ovs", node, op) }

// Watch disturbs the Kubernetes watches of a node's agent, for the given kinds or else for all kinds. The operation
// "hold" queues events, "close" loses them, and "release" resumes the watch.
func (s *Scenario) Watch(node, op string, kinds ...string) *Scenario {
	return s.step(append([]string{"watch", node, op}, kinds...)...)
}

// Fail makes upcoming operations of a node's agent fail. The argument effect selects the class of operations, such as
// "route" or "any". Examples of options are "mode=refuse", "count=1" and "skip=2".
func (s *Scenario) Fail(node, effect string, options ...string) *Scenario {
	return s.step(append([]string{"fail", node, effect}, options...)...)
}
