package runner

import (
	"fmt"
	"net/netip"
	"strings"
	"time"

	"towtank/agent/boundary"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kubelet"
	"towtank/sim/underlay"
)

// simulatorSteps holds the simulator's handler for each type of step.
var simulatorSteps = NewSteps(
	Does(simulator.nodes),
	Does(simulator.external),
	Does(simulator.network),
	Does(simulator.endpoints),

	Does(func(s simulator, t lang.Pod) error {
		s.PreparePod(t.Namespace+"/"+t.Name, kubelet.Options{IPs: t.IPs, NotReady: t.NotReady, NoAdd: t.NoAdd})
		return nil
	}),
	Does(func(s simulator, t lang.PodStart) error { return s.StartPod(t.Pod.String()) }),
	Does(func(s simulator, t lang.PodStop) error { return s.StopPod(t.Pod.String()) }),
	Does(func(s simulator, t lang.PodReady) error { return s.SetPodReady(t.Pod.String(), t.Ready) }),
	Does(func(s simulator, t lang.PodTerminate) error {
		if t.NotServing {
			s.EndServers(t.Pod.String())
		}
		return nil
	}),
	Does(simulator.cni),

	Does(func(s simulator, t lang.Settle) error { return s.Settle(t.Within) }),
	Does(func(s simulator, t lang.Advance) error { return s.Advance(t.Duration) }),
	Tells(func(s simulator, t lang.StepEvents) (string, error) {
		if did := s.Step(t.N); did < t.N {
			return fmt.Sprintf("%d events, then nothing was due", did), nil
		}
		return "", nil
	}),
	Does(func(s simulator, _ lang.Mark) error {
		s.Mark()
		return nil
	}),

	Does(func(s simulator, t lang.Agent) error { return s.AgentOp(s.node(t.Node.Name), t.Op) }),
	Does(func(s simulator, t lang.Protocol) error { return s.AgentOp(s.node(t.Node.Name), "restart") }),
	Does(func(s simulator, t lang.Encryption) error { return s.SetEncryption(s.node(t.Node.Name), t.Mode) }),
	Does(func(s simulator, t lang.NodeSetting) error {
		s.node(t.Node.Name).SwitchSetting(t.Name, t.State == "on")
		return nil
	}),
	Does(func(s simulator, t lang.OVS) error { return s.OVSOp(s.node(t.Node.Name), t.Op) }),
	Does(func(s simulator, t lang.NodeDown) error {
		s.NodeDown(s.node(t.Node.Name), t.Silent)
		return nil
	}),
	Does(func(s simulator, t lang.NodeUp) error {
		n := s.node(t.Node.Name)
		if t.LostDELs {
			n.LoseSandboxes()
		}
		return s.NodeUp(n, t.IPs)
	}),
	Does(func(s simulator, t lang.NodeJoin) error {
		_, err := s.JoinNode(NodeOf(t))
		return err
	}),
	Does(func(s simulator, t lang.NodeRemove) error { return s.RemoveNode(s.node(t.Node.Name), t.DeleteAfter) }),
	Does(func(s simulator, t lang.NodeChange) error { return s.ChangeNode(s.node(t.Node.Name), t.IPs, t.MTU) }),
	Does(func(s simulator, _ lang.APIRestore) error { return s.RestoreAPI() }),
	Does(func(s simulator, t lang.ConntrackFill) error { return s.FillConntrack(s.node(t.Node.Name), t.Count) }),
	Does(func(s simulator, t lang.Partition) error { return s.SetPartition(GroupsOf(t)) }),
	Does(func(s simulator, _ lang.Heal) error {
		s.Heal()
		return nil
	}),
	Does(func(s simulator, t lang.Loss) error {
		if t.OneWay {
			return s.SetOneWayLoss(t.A.Name, t.B.Name, t.Percent)
		}
		return s.SetLoss(t.A.Name, t.B.Name, t.Percent)
	}),
	Does(func(s simulator, t lang.Clock) error {
		s.SetSkew(s.node(t.Node.Name), t.Skew)
		return nil
	}),
	Does(func(s simulator, t lang.Watch) error {
		return s.Watch(s.node(t.Node.Name), t.Op, KindsOf(t), t.Count)
	}),
	Does(func(s simulator, t lang.Fail) error {
		if n := s.node(t.Node.Name); t.Clear {
			s.ClearFaults(n)
		} else {
			s.AddFault(n, FaultOf(t))
		}
		return nil
	}),
	Tells(func(s simulator, t lang.Host) (string, error) {
		if !t.Pod.IsZero() {
			return s.ExecPod(t.Pod.String(), t.Text)
		}
		return s.Exec(s.node(t.Node.Name), t.Text)
	}),
)

func (s simulator) nodes(t lang.Nodes) error {
	for _, name := range t.Names {
		if _, err := s.AddNode(name); err != nil {
			return err
		}
	}
	return nil
}

func (s simulator) network(t lang.Network) error {
	if t.Gateway.IsValid() {
		return s.World.AddGateway(t.Name, netip.PrefixFrom(t.Gateway, t.CIDR.Bits()), t.VLAN)
	}
	if t.VLAN != 0 {
		return s.AddNetwork(t.Name, t.CIDR, t.VLAN)
	}
	return s.World.AddSeparateNetwork(underlay.Network{
		Name: t.Name, CIDR: t.CIDR.Masked(), Nodes: t.NodeNames(), DefaultRoute: t.DefaultRoute,
	})
}

func (s simulator) external(t lang.External) error {
	_, err := s.AddExternal(ExternalOf(t))
	return err
}

func (s simulator) endpoints(t lang.Endpoints) error {
	var on []*sim.Node
	for _, n := range t.Nodes {
		on = append(on, s.node(n.Name))
	}
	return s.SetEndpoints(t.Namespace, t.Service, t.Count, on)
}

// cniWait is how long a cni step with an expectation waits for the reply. A container runtime would give up earlier.
const cniWait = 5 * time.Minute

// BareOf converts a cni add, del or check step to a direct CNI call for the kubelet model.
func BareOf(t lang.CNI) kubelet.Bare {
	return kubelet.Bare{
		Verb: boundary.CNIVerb(strings.ToUpper(t.Op)), ID: t.ID, Pod: t.Pod.String(), Ifname: t.IfName,
		Conf: t.Settings,
	}
}

func (s simulator) cni(t lang.CNI) error {
	n := s.node(t.Node.Name)
	var reply *boundary.CNIReply
	done := func(r boundary.CNIReply) { reply = &r }
	switch t.Op {
	case "gc":
		s.CNIGC(n, t.Settings, t.Keep, done)
	case "status":
		s.CNIStatus(n, done)
	default:
		if err := s.CNI(n, BareOf(t), done); err != nil {
			return err
		}
	}
	if t.Expect == nil {
		return nil
	}
	if err := s.Await(func() bool { return reply != nil }, cniWait); err != nil {
		return fmt.Errorf("%w: %w", ErrTank, err)
	}
	if reply.Err != nil {
		return reply.Err
	}
	return nil
}
