package join

import (
	"errors"
	"fmt"
	"strings"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim"
)

// Do runs scenario steps, such as "node-down n1", on the simulated cluster, and returns their output. The text has one
// step per line. Only steps that inject or repair a fault, change a Pod or delete an object are allowed. If any line is
// invalid, no step runs.
func (n *Nodes) Do(text string) (output string, err error) {
	var steps []lang.Step
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		step, err := lang.ParseStep(line)
		if err != nil {
			return "", fmt.Errorf("%s: %s", line, strings.TrimPrefix(err.Error(), "step:1: "))
		}
		switch step.(type) {
		case lang.Agent, lang.OVS, lang.NodeDown, lang.NodeUp, lang.Partition, lang.Heal, lang.Loss, lang.Clock,
			lang.Watch, lang.Fail, lang.Host, lang.HostAddress, lang.Pod, lang.PodReady, lang.PodDelete, lang.Delete:
			steps = append(steps, step)
		default:
			return "", fmt.Errorf("found %s, allowed: agent, ovs, node-down, node-up, partition, heal, loss, clock, "+
				"watch, fail, host, address, pod, pod-ready, pod-delete, delete", lang.Command(step))
		}
	}
	if len(steps) == 0 {
		return "", errors.New("found no command")
	}
	n.Lock()
	defer n.Unlock()
	defer n.notifyChanged()
	for _, step := range steps {
		if err := n.Live.Do(lang.Line{Number: 1, Step: step}); err != nil {
			return output, fmt.Errorf("%s: %w", step, err)
		}
		switch done := n.observer.last; done.Outcome {
		case runner.Fail:
			return output, fmt.Errorf("%s: %s", step, done.Detail)
		case runner.Info:
			output += done.Detail + "\n"
		}
		n.settle()
	}
	return output, nil
}

// Faults returns simulator commands, such as "node-down n1", that reproduce the current faults in a copy of the
// simulated cluster. It covers:
//   - nodes that are down;
//   - killed or paused agents, and killed switches;
//   - agents whose API watches are delayed or broken;
//   - network partitions and packet loss.
//
// Other faults, such as a changed clock, are not included.
func (n *Nodes) Faults() (lines []string) {
	n.mu.Lock()
	defer n.mu.Unlock()
	add := func(format string, args ...any) { lines = append(lines, fmt.Sprintf(format, args...)) }
	for _, node := range n.world.Nodes() {
		if !node.Up() {
			add("node-down %s", node.Name())
			continue
		}
		switch node.AgentState() {
		case sim.AgentGone:
			add("agent %s kill", node.Name())
		case sim.AgentPaused:
			add("agent %s pause", node.Name())
		}
		if !node.SwitchUp() {
			add("ovs %s kill", node.Name())
		}
		if node.WatchHeld() {
			add("watch %s hold", node.Name())
		}
	}
	var groups []string
	for _, group := range n.world.Partition() {
		if len(group) > 0 {
			groups = append(groups, strings.Join(group, ","))
		}
	}
	if len(groups) > 1 {
		add("partition %s", strings.Join(groups, " | "))
	}
	for _, link := range n.world.Losses() {
		add("loss %s %s %d", link.A, link.B, link.Percent)
	}
	return lines
}

// lastStepObserver remembers the result of the last scenario step. It is used if Options.Observer is nil.
type lastStepObserver struct {
	runner.Discard
	last runner.Step
}

func (l *lastStepObserver) Step(s runner.Step) { l.last = s }
