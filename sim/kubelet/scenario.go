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

// What a scenario does to Pods and containers, and looks at.

// Prepare notes what a Pod is to get, before its object is made.
func (k *Kubelet[N]) Prepare(key string, o Options) {
	r := k.ensurePod(key)
	r.options = o
	r.prepared = true
}

// AddressesAnnotation has the addresses that a Pod is to get of its node's Pod networks, separated by commas.
const AddressesAnnotation = "towtank/addresses"

// ContainerAnnotation has the id of the first container that the kubelet starts for a Pod. Its port, MAC address and
// cookie follow from it.
const ContainerAnnotation = "towtank/container"

// Requested returns the addresses that a container was asked to get.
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

// existingPod returns the record of a Pod. There need not be one yet: a Pod that was just applied has only its object.
func (k *Kubelet[N]) existingPod(key string) (*podState[N], error) {
	if k.pods[key] == nil && k.Pod(key) == nil {
		return nil, fmt.Errorf("pod %s does not exist", key)
	}
	return k.ensurePod(key), nil
}

// Start has a Pod started that was stopped, or not started.
func (k *Kubelet[N]) Start(key string) error {
	r, err := k.existingPod(key)
	if err != nil {
		return err
	}
	r.options.NoAdd = false
	r.manual = false
	return nil
}

// Stop takes a Pod down; its object stays.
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

// SetReady notes the readiness of a Pod: one that is started anew keeps it.
func (k *Kubelet[N]) SetReady(key string, ready bool) { k.ensurePod(key).options.NotReady = !ready }

// EndServers ends the processes of a Pod, whose network stays. It returns the sandboxes in which the shell has to do
// so.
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

// Bare is a CNI call of a scenario.
type Bare struct {
	Verb boundary.CNIVerb
	ID   string // of the container; "-": the one in which Pod runs
	Pod  string // namespace/name
	// Ifname is the interface; "": the first one.
	Ifname string
	Conf   string // see Sandbox.Conf; "": that of the ADD
}

// Call makes a bare CNI call on a node; the Pod object is made if there is none. The interfaces of a container are in
// one namespace.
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

// secondary returns a secondary interface of a container. One that an ADD makes is kept.
func (s *Sandbox[N]) secondary(ifname string, add bool) *Sandbox[N] {
	for i, o := range s.secondaries {
		if o.Ifname != ifname {
			continue
		}
		if add { // a DEL that is not answered yet is about the one before
			again := *o
			o = &again
			s.secondaries[i] = o
		}
		o.Net = s.Net
		return o
	}
	o := &Sandbox[N]{ID: s.ID, Pod: s.Pod, Node: s.Node, Ifname: ifname, Net: s.Net}
	if add {
		s.secondaries = append(s.secondaries, o)
	}
	return o
}

// Collect returns the interfaces of the containers that a GC call names as valid; "-" stands for all that the kubelet
// has started. The node's other interfaces on the network that conf describes are not in use any more.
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

// DefaultNetwork is the name of the network configuration that nodes have.
const DefaultNetwork = "towtank"

func networkName(conf string) string {
	c := struct{ Name string }{DefaultNetwork}
	_ = json.Unmarshal([]byte(conf), &c) // the plugin reports what is wrong with it
	return c.Name
}

func (s *Sandbox[N]) interfaces() []*Sandbox[N] { return append([]*Sandbox[N]{s}, s.secondaries...) }

// Secondary returns the secondary interfaces that are in use.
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

// RemoveAll takes down every container that is left: those of bare calls go with no Pod.
func (k *Kubelet[N]) RemoveAll() {
	for _, s := range k.Sandboxes() {
		k.remove(s)
	}
}

// NodeOf returns the node of a Pod, and whether it uses that one's network; "" if the Pod is not known.
func (k *Kubelet[N]) NodeOf(key string) (node string, known, hostNet bool) {
	r := k.pods[key]
	if r == nil {
		return "", false, false
	}
	return r.node, true, r.hostNet
}

// SandboxOf returns the newest running sandbox of a Pod, nil if there is none.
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

// Sandboxes returns those that have a namespace, sorted by id.
func (k *Kubelet[N]) Sandboxes() []*Sandbox[N] {
	var out []*Sandbox[N]
	for _, id := range slices.Sorted(maps.Keys(k.sandboxesByID)) {
		if s := k.sandboxesByID[id]; !s.Lost() {
			out = append(out, s)
		}
	}
	return out
}

// Running returns the Pods that have a network of their own, sorted by name. A second interface alone is none.
func (k *Kubelet[N]) Running() []string {
	var out []string
	for _, key := range k.keys() {
		if k.Runs(key) {
			out = append(out, key)
		}
	}
	return out
}

// Runs reports whether a Pod is one of Running.
func (k *Kubelet[N]) Runs(key string) bool {
	if k.pods[key] == nil {
		return false
	}
	s := k.SandboxOf(key)
	return s != nil && s.Runs() && s.Ifname == boundary.FirstInterface
}

// Exit ends the processes of a Pod for good, so that it succeeds or fails.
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
