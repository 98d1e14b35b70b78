package runner

import (
	"regexp"

	"towtank/scenarios/lang"
)

// changesAPIObjects reports whether the Runner counts the step as a change to Kubernetes API objects. Until the next
// settle step, explanations of failures then warn that nodes may be out of date.
func changesAPIObjects(st lang.Step) bool {
	switch st.(type) {
	case lang.Nodes, lang.Label, lang.Apply, lang.Delete, lang.Patch, lang.Namespace, lang.Endpoints, lang.Pod,
		lang.PodStart, lang.PodStop, lang.NodeJoin, lang.NodeDrain, lang.NodeRemove, lang.NodeChange, lang.APIRestore,
		lang.NamespaceTerminate, lang.NodeCordon, lang.NodeUncordon, lang.Restart,
		lang.PodDelete, lang.PodReady, lang.PodTerminate:
		return true
	}
	return false
}

// readingCommand matches the commands of a host step that only read.
var readingCommand = regexp.MustCompile(` (show|list|get|save|dump-\S+|-[LSC])( |$)`)

// changesTraffic reports whether a step with the result s may have changed what happens to packets.
func changesTraffic(step lang.Step, s *Step) bool {
	switch st := step.(type) {
	case lang.Annotate, lang.Agent, lang.Protocol, lang.OVS, lang.NodeDown, lang.NodeUp, lang.NodeShutdown,
		lang.Partition, lang.Heal, lang.Loss, lang.HostAddress, lang.ConntrackFill:
		return true
	case lang.Watch:
		return st.Op == "release"
	case lang.Host:
		return s.Outcome != Info && !readingCommand.MatchString(st.Text) // only commands that read have output
	}
	return changesAPIObjects(step)
}

// actsThroughAgents reports whether a change can harm packets only by what the agents write afterwards.
func actsThroughAgents(step lang.Step) bool {
	switch st := step.(type) {
	case lang.Label, lang.Annotate, lang.Apply, lang.Patch, lang.Namespace, lang.NodeDrain, lang.Watch, lang.Protocol,
		lang.NodeCordon, lang.NodeUncordon, lang.Restart:
		return true
	case lang.Heal: // a link that works again loses no packet by itself
		return true
	case lang.Loss:
		return st.Percent == 0
	case lang.Agent:
		return st.Op == "start" || st.Op == "restart" || st.Op == "resume"
	}
	return false
}

// needsTime reports whether a check that directly follows the step would miss its effect on the nodes.
func needsTime(step lang.Step) bool {
	switch step.(type) {
	case lang.Nodes:
		return false // the machines are on the network at once, and have no Pods yet
	case lang.NodeUp, lang.Annotate:
		return true
	}
	return changesAPIObjects(step)
}

// setsValue reports whether the step sets a value that only the backend knows, so that a repetition changes nothing.
func setsValue(step lang.Step) bool {
	switch st := step.(type) {
	case lang.Endpoints, lang.NodeChange, lang.ConntrackFill:
		return true
	case lang.DNS:
		return st.Pad == 0 // each step pads with new addresses
	}
	return false
}

// letsTimePass reports whether the cluster runs during the step.
func letsTimePass(step lang.Step) bool {
	switch st := step.(type) {
	case lang.Settle, lang.Advance, lang.StepEvents, lang.NodeShutdown:
		return true
	case lang.CNI:
		return st.Expect != nil
	}
	return false
}

func sendsPackets(step lang.Step) bool {
	switch step.(type) {
	case lang.Probe, lang.Open, lang.Send, lang.Stream, lang.Inject, lang.Forge, lang.Lookup, lang.Trace:
		return true
	}
	return false
}

// hasExpectation reports whether the step checks anything besides the invariants.
func hasExpectation(step lang.Step) bool {
	switch st := step.(type) {
	case lang.Open, lang.ExpectOwner, lang.ExpectStatus, lang.ExpectEvent, lang.ExpectWrites, lang.ExpectClean,
		lang.ExpectObjects, lang.ExpectDump, lang.ExpectRecords:
		return true
	case lang.Probe:
		return st.Expect != nil
	case lang.Send:
		return st.Expect != nil
	case lang.StreamStop:
		return st.Expect != nil
	case lang.Inject:
		return st.Expect != nil
	case lang.Forge:
		return st.Expect != nil
	case lang.Lookup:
		return st.Expect != nil
	case lang.Apply:
		return st.Expect != nil
	case lang.CNI:
		return st.Expect != nil
	}
	return false
}
