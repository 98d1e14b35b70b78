package kubelet

import (
	"encoding/json"
	"fmt"
	"maps"
	"net/netip"
	"slices"
	"strings"

	"towtank/agent/boundary"
	"towtank/sim/kube"
)

// This file has the methods with which scenarios control and inspect Pods and containers.

// Prepare sets the options for the next Pod that is created with the given key (namespace/name). Call it before
// creating the Pod object.
func (k *Kubelet[N]) Prepare(key string, o Options) {
	r := k.ensurePod(key)
	r.options = o
	r.prepared = true
}

// AddressesAnnotation is the Pod annotation that requests specific IPs from the node's Pod CIDRs. Its value is a
// comma-separated list of addresses.
const AddressesAnnotation = "towtank/addresses"

// ContainerAnnotation is the Pod annotation that sets the ID of a container that the kubelet starts for the Pod, unless
// a sandbox with that ID still exists. The OVS port, MAC address and cookie are derived from this ID.
const ContainerAnnotation = "towtank/container"

// Requested returns the IP addresses that the container with the given ID should get, or nil if none were requested.
// They come from the Options.IPs of the container's Pod or, if that is empty, from the Pod's AddressesAnnotation.
func (k *Kubelet[N]) Requested(id string) (ips []netip.Addr) {
	if s := k.sandboxesByID[id]; s != nil {
		if r := k.pods[s.Pod]; r != nil && len(r.options.IPs) > 0 {
			return r.options.IPs
		}
		if pod := k.Pod(s.Pod); pod != nil {
			for text := range strings.SplitSeq(pod.Annotations[AddressesAnnotation], ",") {
				if ip, err := netip.ParseAddr(text); err == nil {
					ips = append(ips, ip)
				}
			}
		}
	}
	return ips
}

// existingPod returns the kubelet's state for the Pod with the given key, and creates that state if the Pod so far
// exists only in the API. It returns an error if neither the kubelet nor the API knows the Pod.
func (k *Kubelet[N]) existingPod(key string) (*podState[N], error) {
	if k.pods[key] == nil && k.Pod(key) == nil {
		return nil, fmt.Errorf("pod %s does not exist", key)
	}
	return k.ensurePod(key), nil
}

// Start lets the kubelet run a Pod that a scenario has stopped or kept from starting. The Pod starts at the next call
// of Look for its key.
func (k *Kubelet[N]) Start(key string) error {
	r, err := k.existingPod(key)
	if err != nil {
		return err
	}
	r.options.NoAdd = false
	r.manual = false
	return nil
}

// Stop tears down the sandboxes of a Pod, and clears the IPs in its status. The Pod object stays, and the Pod does not
// run again until Start.
func (k *Kubelet[N]) Stop(key string) error {
	r, err := k.existingPod(key)
	if err != nil {
		return err
	}
	r.options.NoAdd = true
	k.stop(r)
	for _, s := range k.Sandboxes() {
		if s.Pod == key {
			k.remove(s)
		}
	}
	k.reportStatus(key, nil, false)
	return nil
}

// SetReady sets whether the kubelet may report a Pod as ready. The choice stays in effect when the Pod restarts.
// SetReady does not itself update the Pod's status.
func (k *Kubelet[N]) SetReady(key string, ready bool) { k.ensurePod(key).options.NotReady = !ready }

// EndServers makes a Pod stop listening on all ports, but keeps the Pod's network. It returns the Pod's sandboxes. If
// the sandboxes contain real sockets, the caller must close those.
func (k *Kubelet[N]) EndServers(key string) (in []*Sandbox[N]) {
	if r := k.pods[key]; r != nil {
		k.closeOnHost(r)
	}
	for _, s := range k.Sandboxes() {
		if s.Pod == key {
			s.ports.serversEnded = true
			in = append(in, s)
		}
	}
	return in
}

// Bare describes a CNI call that a scenario makes directly, outside the Pod lifecycle.
type Bare struct {
	Verb boundary.CNIVerb
	ID   string // container ID, or "-" for the Pod's running container
	Pod  string // namespace/name
	// Ifname is the interface name. If it is empty, the primary interface is used.
	Ifname string
	Conf   string // see Sandbox.Conf; "" reuses the configuration of the ADD
}

// Call makes the CNI call c on a node, and passes the reply to the function done. An ADD creates the sandbox and the
// Pod object if they are missing. All interfaces of a container share one network namespace.
func (k *Kubelet[N]) Call(node string, c Bare, done func(boundary.CNIReply)) (err error) {
	verb := c.Verb
	id := c.ID
	key := c.Pod
	ifname := c.Ifname
	if ifname == "" {
		ifname = boundary.FirstInterface
	}
	if id == "-" {
		running := k.SandboxOf(key)
		if running == nil || running.Node != node {
			return fmt.Errorf("pod %s does not run on %s", key, node)
		}
		id = running.ID
	} else if verb == boundary.CNIAdd {
		r := k.ensurePod(key)
		r.manual = true
		r.node = node
		if k.Pod(key) == nil {
			ns, name, _ := strings.Cut(key, "/")
			object := kube.PodConfig{Namespace: ns, Name: name, Node: node}
			k.shell.API(func(c *kube.Cluster) { err = c.CreatePod(object) })
			if err != nil {
				return err
			}
		}
	}
	s := k.sandboxesByID[id]
	switch {
	case s == nil && verb == boundary.CNIAdd:
		s = k.newSandbox(id, key, node, ifname)
	case s == nil:
		s = &Sandbox[N]{ID: id, Pod: key, Node: node, Ifname: ifname}
	case s.Ifname != ifname:
		s = s.secondary(ifname, verb == boundary.CNIAdd)
	}
	if c.Conf != "" {
		s.Conf = c.Conf
	}
	first := k.sandboxesByID[id]
	if verb != boundary.CNICheck {
		s.ended = verb == boundary.CNIDel
	}
	k.shell.Call(verb, s, func(r boundary.CNIReply) {
		switch {
		case verb == boundary.CNIAdd && r.Err == nil:
			s.Result = r.Result
			s.removed = false
			if ifname == boundary.FirstInterface {
				k.ensurePod(key)
				k.reportStatus(key, s.Addresses(), true)
			}
		case verb == boundary.CNIAdd:
			k.recordAddFailure(s, r.Err)
		case verb == boundary.CNIDel && r.Err == nil && first != nil && k.sandboxesByID[id] == first:
			s.Result = nil
			first.removed = first.removed || s == first
			if s != first {
				first.removeSecondary(s)
			}
			if first.removed && len(first.secondaries) == 0 {
				k.forget(first)
			}
		}
		done(r)
	})
	return nil
}

// secondary returns the Sandbox value that represents the container's secondary interface with the given name. For an
// unknown interface it returns a new value. That value is recorded among the container's interfaces only if isCNIAdd is
// set.
func (s *Sandbox[N]) secondary(ifname string, isCNIAdd bool) *Sandbox[N] {
	for i, o := range s.secondaries {
		if o.Ifname != ifname {
			continue
		}
		if isCNIAdd { // copy it, because a pending DEL still refers to the previous interface
			again := *o
			o = &again
			s.secondaries[i] = o
		}
		o.Net = s.Net
		return o
	}
	o := &Sandbox[N]{ID: s.ID, Pod: s.Pod, Node: s.Node, Ifname: ifname, Net: s.Net}
	if isCNIAdd {
		s.secondaries = append(s.secondaries, o)
	}
	return o
}

// Collect prepares a CNI GC call on a node. It returns the call's valid attachments, which are the interfaces of the
// containers with the given IDs. The ID "-" stands for all containers that the kubelet has started.
//
// The argument conf is a CNI configuration in JSON, and names a network. Collect marks each interface of that node and
// network as no longer in use, unless it is a valid attachment.
func (k *Kubelet[N]) Collect(node, conf string, ids []string) []boundary.Attachment {
	valid := []boundary.Attachment{}
	for _, id := range ids {
		if id != "-" && k.sandboxesByID[id] == nil {
			valid = append(valid, boundary.Attachment{ContainerID: id, Ifname: boundary.FirstInterface})
		}
	}
	for _, id := range slices.Sorted(maps.Keys(k.sandboxesByID)) {
		s := k.sandboxesByID[id]
		stays := slices.Contains(ids, id) || (slices.Contains(ids, "-") && s.startedByKubelet)
		for _, i := range s.interfaces() {
			if stays {
				valid = append(valid, boundary.Attachment{ContainerID: id, Ifname: i.Ifname})
			} else if s.Node == node && networkName(i.Conf) == networkName(conf) {
				i.ended = true
			}
		}
	}
	return valid
}

// DefaultNetwork is the name of the nodes' default CNI network configuration.
const DefaultNetwork = "towtank"

func networkName(conf string) string {
	c := struct{ Name string }{DefaultNetwork}
	_ = json.Unmarshal([]byte(conf), &c) // the plugin reports an invalid configuration
	return c.Name
}

func (s *Sandbox[N]) interfaces() []*Sandbox[N] { return append([]*Sandbox[N]{s}, s.secondaries...) }

// Secondary returns one Sandbox for each secondary (non-primary) Pod interface that is in use, on any node.
func (k *Kubelet[N]) Secondary() []*Sandbox[N] {
	var out []*Sandbox[N]
	for _, s := range k.Sandboxes() {
		for _, i := range s.interfaces() {
			if i.Ifname != boundary.FirstInterface && !s.deleting && i.Runs() {
				out = append(out, i)
			}
		}
	}
	return out
}

// RemoveAll tears down all sandboxes that still have a network namespace. It is needed for the sandboxes that
// Kubelet.Call has created, because deleting a Pod does not remove those.
func (k *Kubelet[N]) RemoveAll() {
	for _, s := range k.Sandboxes() {
		k.remove(s)
	}
}

// NodeOf returns the node of a Pod, whether the Kubelet tracks the Pod, and whether the Pod runs with hostNetwork.
func (k *Kubelet[N]) NodeOf(key string) (node string, known, hostNet bool) {
	r := k.pods[key]
	if r == nil {
		return "", false, false
	}
	return r.node, true, r.hostNet
}

// SandboxOf returns the sandbox that the kubelet has started for the Pod with the given key. If the kubelet has started
// none, SandboxOf returns the Pod's newest sandbox whose CNI ADD has succeeded and that is not being removed. Such a
// sandbox can come from Kubelet.Call. The result is nil if neither exists.
func (k *Kubelet[N]) SandboxOf(key string) *Sandbox[N] {
	if r := k.pods[key]; r != nil && r.sandbox != nil {
		return r.sandbox
	}
	var best *Sandbox[N]
	//determinism:ignore no two of them have the same order
	for _, s := range k.sandboxesByID {
		if s.Pod == key && !s.deleting && s.Result != nil && (best == nil || s.order > best.order) {
			best = s
		}
	}
	return best
}

// Sandboxes returns all sandboxes that have a network namespace, sorted by ID.
func (k *Kubelet[N]) Sandboxes() []*Sandbox[N] {
	var out []*Sandbox[N]
	for _, id := range slices.Sorted(maps.Keys(k.sandboxesByID)) {
		if s := k.sandboxesByID[id]; !s.Lost() {
			out = append(out, s)
		}
	}
	return out
}

// Running returns the sorted keys (namespace/name) of all Pods that have a running sandbox with a primary interface.
// This excludes hostNetwork Pods.
func (k *Kubelet[N]) Running() []string {
	var out []string
	for _, key := range k.keys() {
		if k.Runs(key) {
			out = append(out, key)
		}
	}
	return out
}

// Runs reports whether a Pod has a running sandbox with a primary interface. It is false for hostNetwork Pods, and for
// Pods that only have secondary interfaces.
func (k *Kubelet[N]) Runs(key string) bool {
	if k.pods[key] == nil {
		return false
	}
	s := k.SandboxOf(key)
	return s != nil && s.Runs() && s.Ifname == boundary.FirstInterface
}

// Exit stops a Pod permanently with the given exit code. The Pod succeeds if code is 0, and fails otherwise.
func (k *Kubelet[N]) Exit(key string, code int32) error {
	r, err := k.existingPod(key)
	if err != nil {
		return err
	}
	k.stop(r)
	namespace, name, _ := strings.Cut(key, "/")
	k.shell.API(func(c *kube.Cluster) { err = c.SetPodExited(namespace, name, kube.Exit{Code: code}) })
	return err
}
