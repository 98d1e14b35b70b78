//go:build linux

package netns

import (
	"errors"
	"time"

	"towtank/scenarios/lang"
	"towtank/scenarios/runner"
	"towtank/sim/kube"
	"towtank/sim/kubelet"
)

// steps maps each type of scenario step to its implementation on real nodes. A file with an unsupported step is
// skipped. See Unable.
var steps = runner.NewSteps(
	runner.Does(func(c *cluster, t lang.Nodes) error {
		for _, name := range t.Names {
			if err := c.addNode(kube.NodeConfig{Name: name}); err != nil {
				return err
			}
		}
		return nil
	}),
	runner.Does(func(c *cluster, t lang.External) error { return c.addExternal(runner.ExternalOf(t)) }),
	runner.Does((*cluster).addNetwork),
	runner.Does((*cluster).setEndpoints),

	runner.Does(func(c *cluster, t lang.Pod) error {
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) {
			k.Prepare(t.Namespace+"/"+t.Name, kubelet.Options{IPs: t.IPs, NotReady: t.NotReady, NoAdd: t.NoAdd})
		})
		return nil
	}),
	runner.Does(func(c *cluster, t lang.PodStart) (err error) {
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { err = k.Start(t.Pod.String()) })
		c.containers.enqueue(t.Pod.String())
		return err
	}),
	runner.Does(func(c *cluster, t lang.PodStop) (err error) {
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { err = k.Stop(t.Pod.String()) })
		return err
	}),
	runner.Does(func(c *cluster, t lang.PodReady) error {
		c.containers.do(func(k *kubelet.Kubelet[*podNetns]) { k.SetReady(t.Pod.String(), t.Ready) })
		return nil
	}),
	runner.Does(func(c *cluster, t lang.PodTerminate) error {
		if t.NotServing {
			return c.containers.endServers(t.Pod.String())
		}
		return nil
	}),
	runner.Does((*cluster).cni),

	runner.Does(func(c *cluster, t lang.Settle) error { return c.settle(t.Within) }),
	runner.Does(func(_ *cluster, t lang.Advance) error {
		time.Sleep(t.Duration)
		return nil
	}),
	runner.Cannot[*cluster, lang.StepEvents]("only the simulator has single events"),
	runner.Does((*cluster).mark),

	runner.Does(func(c *cluster, t lang.Agent) error { return c.agentOp(t.Node.Name, t.Op) }),
	runner.Does((*cluster).setEncryption),
	runner.Does((*cluster).switchSetting),
	runner.Does((*cluster).switchOp),
	runner.Does((*cluster).nodeDown),
	runner.Does((*cluster).nodeUp),
	runner.Does((*cluster).joinNode),
	runner.Does((*cluster).removeNode),
	runner.Does((*cluster).changeNode),
	runner.Does((*cluster).restoreAPI),
	runner.Cannot[*cluster, lang.ConntrackFill]("Linux has one nf_conntrack_max for all namespaces of a machine"),
	runner.Does(func(c *cluster, t lang.Partition) error { return c.setPartition(runner.GroupsOf(t)) }),
	runner.Does(func(c *cluster, _ lang.Heal) error { return c.partition(nil) }),
	runner.Does(func(c *cluster, t lang.Loss) error {
		if t.OneWay {
			return errors.New("one-way loss exists only in the simulator")
		}
		return c.setLoss(t.A.Name, t.B.Name, t.Percent)
	}),
	runner.Cannot[*cluster, lang.Clock]("all nodes have the clock of this machine"),
	runner.Does(func(c *cluster, t lang.Watch) error {
		return c.api.Watch(t.Node.Name, t.Op, runner.KindsOf(t), t.Count)
	}),
	// Before each operation on its node, an agent asks the API server whether to inject a fault (see e2e/faults).
	runner.Does(func(c *cluster, t lang.Fail) error {
		if t.Clear {
			c.api.ClearFaults(t.Node.Name)
		} else {
			c.api.AddFault(t.Node.Name, runner.FaultOf(t))
		}
		return nil
	}),
	runner.Tells(func(c *cluster, t lang.Host) (string, error) {
		if !t.Pod.IsZero() {
			return c.containers.exec(t.Pod.String(), t.Text)
		}
		return c.exec(t.Node.Name, t.Text)
	}),
)

func (c *cluster) Do(st lang.Step) (string, error) { return steps.Do(c, st) }
