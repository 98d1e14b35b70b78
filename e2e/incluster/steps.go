//go:build linux

package incluster

import (
	"errors"
	"strings"
	"time"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
)

// These are messages that explain why a scenario step cannot run in a real cluster. Several steps share each message.
const (
	reasonNoDisruption = "the agents, switches and nodes of a real cluster are left alone"
	reasonNoFaults     = "faults are not made in a real cluster"
)

// steps maps each scenario step to its implementation in a real cluster, or to the reason why it is unsupported.
// Site.whySkipFile skips files that have an unsupported step.
var steps = runner.NewSteps(
	runner.Does(func(t *tank, s lang.Nodes) error { return t.addNodes(s.Names) }),
	runner.Does((*tank).addHost),
	runner.Cannot[*tank, lang.Network]("the networks of a real cluster are as they are"),
	runner.Cannot[*tank, lang.Endpoints]("no machines answer for endpoints that are none of Pods"),

	runner.Does(func(t *tank, s lang.Pod) error {
		t.lockedPodOf(s.Namespace + "/" + s.Name).notReady = s.NotReady
		return nil
	}),
	runner.Cannot[*tank, lang.PodStart]("a kubelet starts every Pod of its node"),
	runner.Cannot[*tank, lang.PodStop]("a kubelet stops a Pod when it is deleted"),
	runner.Does(func(t *tank, s lang.PodReady) error {
		t.lockedPodOf(s.Pod.String()).notReady = !s.Ready
		return nil
	}),
	runner.Does(func(t *tank, s lang.PodTerminate) error {
		if s.NotServing {
			return t.stopServers(s.Pod.String())
		}
		return nil
	}),
	runner.Cannot[*tank, lang.CNI]("the kubelets of a real cluster call CNI themselves"),

	runner.Does(func(t *tank, s lang.Settle) error { return t.settle(s.Within) }),
	runner.Does(func(t *tank, s lang.Advance) error { return t.advance(s.Duration) }),
	runner.Cannot[*tank, lang.StepEvents]("only the simulator has single events"),
	runner.Does(func(*tank, lang.Mark) error { return nil }), // only matters for expect-writes, which is skipped

	runner.Cannot[*tank, lang.Agent](reasonNoDisruption),
	runner.Cannot[*tank, lang.OVS](reasonNoDisruption),
	runner.Cannot[*tank, lang.Encryption](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeSetting](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeDown](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeUp](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeJoin](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeDrain](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeShutdown](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeRemove](reasonNoDisruption),
	runner.Cannot[*tank, lang.NodeChange](reasonNoDisruption),
	runner.Cannot[*tank, lang.APIBackup](reasonNoFaults),
	runner.Cannot[*tank, lang.APIRestore](reasonNoFaults),
	runner.Cannot[*tank, lang.ConntrackFill](reasonNoFaults),
	runner.Cannot[*tank, lang.NamespaceTerminate]("the objects of a real cluster are deleted one by one"),
	runner.Cannot[*tank, lang.Partition](reasonNoFaults),
	runner.Cannot[*tank, lang.Heal](reasonNoFaults),
	runner.Cannot[*tank, lang.Loss](reasonNoFaults),
	runner.Cannot[*tank, lang.Clock]("a real cluster has its own clocks"),
	runner.Cannot[*tank, lang.Watch](reasonNoFaults),
	runner.Cannot[*tank, lang.Fail](reasonNoFaults),
	// The runner turns the command "address" into a Host step with "ip addr". Site.whySkipFile has already rejected all
	// other host commands.
	runner.Does(func(t *tank, s lang.Host) error {
		f := strings.Fields(s.Text)
		n := t.node(s.Node.Name)
		if n == nil || len(f) < 4 || f[0] != "ip" || f[1] != "addr" {
			return errors.New("nobody types commands on the nodes of a real cluster")
		}
		address, _, _ := strings.Cut(f[3], "/") // use /32: the node already has the subnet's route
		return t.changeAddress(f[2], address+"/32", n)
	}),
)

// maxAdvance limits the total duration of the "advance" steps in a scenario file. In a real cluster, each such step
// sleeps for its whole duration. A file that exceeds the limit is skipped.
const maxAdvance = 60 * time.Second

func (t *tank) Do(st lang.Step) (string, error) { return steps.Do(t, st) }

func (t *tank) addNodes(names []string) error {
	for _, name := range names {
		if err := t.addNode(name); err != nil {
			return err
		}
	}
	return nil
}
