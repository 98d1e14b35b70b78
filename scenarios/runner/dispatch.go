package runner

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/netip"
	"reflect"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent/boundary"
	"towtank/agent/config"
	"towtank/scenarios/judge/explain"
	"towtank/scenarios/judge/subject"
	"towtank/scenarios/lang"
	"towtank/sim"
	"towtank/sim/kube"
	"towtank/sim/underlay"
)

// runOnTank validates the step st and runs it on the backend, through Tank.Do. It first replaces references such as
// owner/IP by plain names. A step for all nodes (*) runs once per node. Any output is stored in s.Detail.
func (r *Runner) runOnTank(st lang.Step, s *Step) error {
	if n, ok := st.(lang.Nodes); ok && r.opts.NewTank != nil && len(n.Names) > lang.MaxNodes {
		return callErrorf("found %d nodes, allowed with backend %s: %d", len(n.Names), r.opts.Backend, lang.MaxNodes)
	}
	list, err := r.resolve(st)
	if err != nil {
		return err
	}
	for _, st := range list {
		if err := r.validateStep(st); err != nil {
			return err
		}
		text, err := r.tank.Do(st)
		if x := r.subjects; x != nil { // a CNI call that fails has an effect too
			x.Acts(x.conditions.Apply(st))
		}
		if err != nil {
			return asInvalidStep(err)
		}
		if down, is := st.(lang.NodeDown); is {
			r.resolver.keepNode(down.As, down.Node.Name)
		}
		text = strings.TrimRight(text, "\n")
		if text != "" {
			s.Outcome = Info
			s.Detail = text
		}
	}
	return nil
}

// resolve returns a copy of the step st with plain node and Pod names, as a Tank requires. It replaces owner/IP by the
// node that has that IP, and backend/NAME by the Pod that answered the connection NAME. If the step is for all nodes
// (*), resolve returns one copy per node.
func (r *Runner) resolve(st lang.Step) ([]lang.Step, error) {
	v := reflect.New(reflect.TypeOf(st)).Elem()
	v.Set(reflect.ValueOf(st))
	for i := range v.NumField() {
		if err := r.resolveField(st, v.Field(i)); err != nil {
			return nil, asInvalidStep(err)
		}
	}
	node := v.FieldByName("Node")
	if !node.IsValid() || node.Interface() != any(lang.NodeRef{Name: lang.AllNodes}) {
		return []lang.Step{v.Interface().(lang.Step)}, nil
	}
	var out []lang.Step
	for _, n := range r.tank.Nodes() {
		node.Set(reflect.ValueOf(lang.NodeRef{Name: n.Name}))
		out = append(out, v.Interface().(lang.Step))
	}
	return out, nil
}

// resolveField updates v, which is a field of the step st. If the field is a NodeRef or PodRef such as owner/IP, it is
// replaced by a reference with a plain name. If the field is a slice, each element is resolved. Other fields are left
// unchanged.
func (r *Runner) resolveField(st lang.Step, v reflect.Value) error {
	switch ref := v.Interface().(type) {
	case lang.NodeRef:
		name, err := r.resolveNodeName(st, ref)
		v.Set(reflect.ValueOf(lang.NodeRef{Name: name}))
		return err
	case lang.PodRef:
		if ref.Backend == "" {
			return nil
		}
		key, err := r.resolver.podKey(ref)
		ns, name, _ := strings.Cut(key, "/")
		v.Set(reflect.ValueOf(lang.PodRef{Namespace: ns, Name: name}))
		return err
	}
	if v.Kind() != reflect.Slice || v.Len() == 0 {
		return nil
	}
	list := reflect.MakeSlice(v.Type(), v.Len(), v.Len()) // copy, so that the original step can run again
	reflect.Copy(list, v)
	v.Set(list)
	for i := range list.Len() {
		if err := r.resolveField(st, list.Index(i)); err != nil {
			return err
		}
	}
	return nil
}

// resolveNodeName returns the name of the node that ref refers to, or an error if there is no such node. An empty ref
// and the keywords * and none are returned without a lookup. So are plain names in partition and loss steps, which can
// also name machines that are not nodes.
func (r *Runner) resolveNodeName(st lang.Step, ref lang.NodeRef) (string, error) {
	_, isPartition := st.(lang.Partition)
	_, isLoss := st.(lang.Loss)
	isKeyword := ref.Name == lang.AllNodes || ref.Name == lang.NoNode
	if ref.IsZero() || isKeyword {
		return ref.Name, nil
	}
	if !ref.Owner.IsValid() && (isPartition || isLoss) { // these can also name machines that are not nodes
		name, card, isCard := strings.Cut(ref.Name, "/")
		if isCard {
			return r.resolver.realName(name) + "/" + card, nil
		}
		return r.resolver.realName(name), nil
	}
	n, err := r.resolver.node(ref)
	return n.Name, err
}

// validateStep returns an error if the step conflicts with the current state of the cluster, so that no backend could
// run it. Examples are reusing an address and removing the last node.
func (r *Runner) validateStep(st lang.Step) error {
	switch t := st.(type) {
	case lang.External:
		return r.checkUnused(t.IPs, "")
	case lang.Network:
		if t.Nodes != "" && r.fileOpts.NICs < 2 {
			return callErrorf("nodes needs the option nics=2, which gives the nodes their card eth1")
		}
	case lang.NodeUp:
		if err := r.checkSubnet(t.Node.Name, t.IPs); err != nil {
			return err
		}
		return r.checkUnused(t.IPs, t.Node.Name)
	case lang.Nodes:
		if o := r.fileOpts; o.NoSNAT && o.TrafficMode == config.Encap {
			return callErrorf("the option noSNAT needs traffic=noEncap or hybrid, found %s", o.TrafficMode)
		}
	case lang.NodeSetting:
		isSet := map[string]bool{
			underlay.NoSNAT: r.fileOpts.NoSNAT, underlay.TransportInterface: r.fileOpts.TransportInterface != "",
		}
		if !isSet[t.Name] {
			return callErrorf("%s needs the option of that name, which builds the network for it", t.Name)
		}
	case lang.NodeJoin:
		return r.checkJoin(t)
	case lang.NodeChange:
		return r.checkAddresses(t.Node.Name, t.IPs)
	case lang.NodeRemove:
		if len(r.tank.Nodes()) == 1 {
			return callErrorf("%s is the last node: add another one first", t.Node)
		}
	case lang.Pod:
		// As in a real cluster, it is up to the node's IPAM to reject addresses that it cannot allocate.
		if len(t.IPs) > 0 && t.HostNetwork {
			return callErrorf("ip: found %s, but a Pod with hostNetwork=true has the addresses of its node", t.IPs[0])
		}
	case lang.CNI:
		pod := r.resolver.pod(t.Pod.String())
		if t.Op == "add" && pod != nil && pod.Spec.NodeName != "" && pod.Spec.NodeName != t.Node.Name {
			return callErrorf("node: found %s, but Pod %s is bound to %s", t.Node.Name, t.Pod, pod.Spec.NodeName)
		}
	}
	return nil
}

// checkSubnet validates ips as the new addresses of the named node. In the traffic mode noEncap, it returns an error if
// an address is outside the subnet of any other node. The reason is that the routers between subnets have no routes to
// the Pod CIDRs.
func (r *Runner) checkSubnet(node string, ips []netip.Addr) error {
	for _, n := range r.tank.Nodes() {
		for _, ip := range ips {
			a := n.Addr(ip.Is6())
			isNoEncap := r.fileOpts.TrafficMode == config.NoEncap
			if isNoEncap && n.Name != node && a.IsValid() && !sim.Subnet(a).Contains(ip) {
				return callErrorf("ip: found %s, allowed with traffic=noEncap: an address in %s, the subnet of node %s",
					ip, sim.Subnet(a), n.Name)
			}
		}
	}
	return nil
}

// checkUnused returns an error if an external host, or a node other than exceptNode, already has one of ips.
func (r *Runner) checkUnused(ips []netip.Addr, exceptNode string) error {
	for _, ip := range ips {
		for _, n := range r.tank.Nodes() {
			if n.Name != exceptNode && n.Addr(ip.Is6()) == ip {
				return callErrorf("ip: found %s, which is that of node %s", ip, n.Name)
			}
		}
		for _, x := range r.tank.Externals() {
			if x.Addr(ip.Is6()) == ip {
				return callErrorf("ip: found %s, which is that of an external host", ip)
			}
		}
	}
	return nil
}

// runPodStep runs the steps pod, pod-delete, pod-ready and pod-terminate. It changes the Pod in the Kubernetes API.
// Except for pod-delete, it also passes the step to the backend, which acts on the Pod's node.
func (r *Runner) runPodStep(st lang.Step, s *Step) error {
	switch t := st.(type) {
	case lang.Pod:
		if err := r.runOnTank(t, s); err != nil {
			return err
		}
		n, err := r.resolver.node(t.Node)
		if err != nil {
			return asInvalidStep(err)
		}
		c := kube.PodConfig{
			Namespace: t.Namespace, Name: t.Name, Node: n.Name, Labels: keyValues(t.Labels), HostNetwork: t.HostNetwork,
		}
		if len(t.Serve) == 0 && !t.HostNetwork {
			c.Ports = kube.DefaultPorts() // without declared ports, the Pod would listen on any Service's targetPort
		}
		for _, p := range t.Serve {
			c.Ports = append(c.Ports, kube.PodPort{Port: p.Port, Protocol: corev1.Protocol(strings.ToUpper(p.Proto))})
		}
		if err := r.withAPI(func(k *kube.Cluster) error { return k.CreatePod(c) }); err != nil {
			return rejectedError{err}
		}
	case lang.PodDelete:
		return r.changePod(t.Pod, func(k *kube.Cluster, ns, name string) error { return k.RemovePod(ns, name) })
	case lang.PodReady:
		if err := r.runOnTank(t, s); err != nil {
			return err
		}
		return r.changePod(t.Pod, func(k *kube.Cluster, ns, name string) error {
			return k.SetPodReady(ns, name, t.Ready)
		})
	case lang.PodTerminate:
		err := r.changePod(t.Pod, func(k *kube.Cluster, ns, name string) error {
			return k.SetPodTerminating(ns, name, !t.NotServing)
		})
		if err != nil {
			return err
		}
		return r.runOnTank(t, s)
	}
	return nil
}

// changePod resolves the Pod reference ref. It then calls the function change with the Kubernetes API and the Pod's
// namespace and name.
func (r *Runner) changePod(ref lang.PodRef, change func(k *kube.Cluster, namespace, name string) error) error {
	key, err := r.resolver.podKey(ref)
	if err != nil {
		return asInvalidStep(err)
	}
	ns, name, _ := strings.Cut(key, "/")
	return asInvalidStep(r.withAPI(func(k *kube.Cluster) error { return change(k, ns, name) }))
}

// runCNI runs a cni step, which calls the CNI plugin directly. If the step has an expect clause, the backend waits for
// the plugin's reply, and runCNI compares the reply with that clause.
func (r *Runner) runCNI(in *lang.Instance, t lang.CNI, s *Step) error {
	if t.Node.IsZero() {
		return callErrorf("cni %s: node=N is missing", t.Op)
	}
	if t.Conf != "" {
		data, ok := in.Data(t.Conf)
		if !ok {
			return callErrorf("no file %q in the archive", t.Conf)
		}
		if !json.Valid(data) {
			return callErrorf("conf: found a file %s that is no JSON", t.Conf)
		}
		t.Settings = string(data)
	}
	err := r.runOnTank(t, s)
	var refused *boundary.CNIError
	if (err != nil && !errors.As(err, &refused)) || t.Expect == nil {
		return err
	}
	s.Want = map[string]string{"expect": t.Expect.String()}
	s.Got.Value = "ok"
	if refused != nil {
		s.Got.Value = refused.Error()
	}
	switch {
	case !t.Expect.Fail && refused != nil:
		s.fail("want ok, got %v", refused)
	case t.Expect.Fail && refused == nil:
		s.fail("want an error, got ok")
	case t.Expect.Fail && t.Expect.Code != 0 && refused.Code != t.Expect.Code:
		s.fail("want error=%d, got %v", t.Expect.Code, refused)
	}
	return nil
}

// runTimeStep runs the commands that let time pass: settle, advance and step. An error in settle or advance marks the
// result s as failed, but does not stop the run.
func (r *Runner) runTimeStep(st lang.Step, s *Step) error {
	var err error
	switch t := st.(type) {
	case lang.Settle:
		if t.Within == 0 {
			t.Within = lang.DefaultSettle
		}
		if err = r.runOnTank(t, s); err != nil {
			err = fmt.Errorf("not settled within %s: %w", t.Within, err)
		}
		r.tank.API(func(k *kube.Cluster) {
			s.Why = strings.Join((&explain.Cluster{Objects: k}).NotStarted(), ". ")
		})
	case lang.Advance:
		err = r.advance(t, s)
	case lang.StepEvents:
		t.N = max(t.N, 1)
		return r.runOnTank(t, s)
	}
	if errors.Is(err, ErrBusy) {
		s.timeOut("%v", err)
	} else if err != nil {
		s.fail("%v", err)
	}
	return nil
}

// advance runs an advance step. In the simulator, work takes a few milliseconds, so files rely on two things: the
// timers that earlier steps cause start at once, and the work that a timer causes is done when the step ends. On a
// slower machine, the step keeps both true by waiting for the work before and after the given time.
func (r *Runner) advance(t lang.Advance, s *Step) error {
	if err := r.tank.AwaitWork(); err != nil {
		return err
	}
	if err := r.runOnTank(t, s); err != nil {
		return err
	}
	return r.tank.AwaitWork()
}

// netlinkNotFound is the error message of "ip route del" for a route that does not exist.
const netlinkNotFound = "RTNETLINK answers: No such process"

// runHostCommand runs a host step, which executes a command on a node or in a Pod. It also runs an address step, as the
// equivalent ip addr command.
func (r *Runner) runHostCommand(st lang.Step, s *Step) error {
	if t, ok := st.(lang.HostAddress); ok {
		ip := "ip"
		if t.IP.Is6() {
			ip = "ip -6"
		}
		text := fmt.Sprintf("%s addr %s %s dev %s", ip, t.Op, prefixOf(t.IP, t.Bits), sim.Uplink)
		st = lang.Host{Node: t.Node, Text: text}
	}
	list, err := r.resolve(st)
	if err != nil {
		return err
	}
	t := list[0].(lang.Host)
	target := t.Node.Name
	if !t.Pod.IsZero() {
		target = t.Pod.String()
	}
	switch err := r.runOnTank(t, s); {
	case err == nil:
	case strings.Contains(err.Error(), netlinkNotFound):
		// The object to delete is already gone. Continue, as a shell script would.
		s.Outcome, s.Detail = Info, err.Error()
		if r.subjects != nil {
			r.subjects.Lacks(subject.Unchanged.Textf("there was no such route to delete"))
		}
	case !strings.HasPrefix(err.Error(), target+": "):
		return asInvalidStep(fmt.Errorf("on %s: %w", target, err))
	default:
		return err
	}
	return nil
}

// prefixOf returns the address ip as a prefix of the given length. A length of 0 selects the full length, /32 or /128.
func prefixOf(ip netip.Addr, bits int) netip.Prefix {
	if bits == 0 {
		bits = ip.BitLen()
	}
	return netip.PrefixFrom(ip, bits)
}
