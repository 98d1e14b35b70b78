package pods

import (
	corev1 "k8s.io/api/core/v1"
	apierrors "k8s.io/apimachinery/pkg/api/errors"
	"k8s.io/apimachinery/pkg/runtime"

	"towtank/agent/boundary"
	"towtank/agent/pipeline"
	"towtank/agent/state"
	"towtank/datapath"
	"towtank/datapath/host"
	"towtank/datapath/openflow"
	"towtank/datapath/ovsdb"
)

// restore rebuilds the sandboxes from the OVS ports in dump. It skips a port whose external_ids are invalid, or whose
// link is gone, as after a reboot.
func (p *Pods) restore(dump []datapath.Object) {
	links := map[string]host.Link{}
	flows := map[uint64][]datapath.Object{}
	for _, o := range dump {
		switch t := o.(type) {
		case host.Link:
			links[t.Name] = t
		case *openflow.Flow:
			if t.Cookie()>>56 == pipeline.CookieSandbox {
				flows[t.Cookie()] = append(flows[t.Cookie()], t)
			}
		}
	}
	for _, o := range dump {
		port, ok := o.(*ovsdb.Port)
		if !ok {
			continue
		}
		if s := p.antreaSandbox(port); s != nil {
			p.wanted.Set(s.Unit(), s)
			p.env.Store.Set(s.Unit(), precedence(s), append(p.renderer.conntrackEffects(s), port))
			continue
		}
		if port.ExternalID(idType) != typeSandbox {
			continue
		}
		s := sandboxOf(port)
		if s == nil {
			continue
		}
		there := append(flows[pipeline.Cookie(pipeline.CookieSandbox, s.Unit())], port)
		if link, ok := links[port.Name()]; ok {
			there = append(there, link)
		} else if !p.lostAlias(s) {
			continue
		}
		if s.First() && !s.Chained && len(s.NextHops) == 0 { // Earlier versions did not record them.
			s.NextHops = p.gateways(s)
		}
		p.lastAge = max(p.lastAge, s.Age)
		p.wanted.Set(s.Unit(), s)
		// Assign the existing objects to the sandbox at once, so that a DEL removes them even if it arrives before the
		// sandbox is rendered.
		p.env.Store.Set(s.Unit(), precedence(s), append(there, p.renderer.conntrackEffects(s)...))
	}
}

// lostAlias reports whether the link of the sandbox s still exists, but has lost the link alias by which the agent
// recognises its links. Call it for a link that the dump of the node at the agent's start omits. Only a device that the
// agent did not create can be in this state: an SR-IOV representor, or an interface from another CNI plugin. The result
// is false if the sandbox's virtual function is back in the host's namespace, because its container is then gone.
func (p *Pods) lostAlias(s *state.Sandbox) bool {
	return p.view.Links.Has(s.HostIf) && (s.Chained || s.Device != "") && !p.view.Links.Has(s.Device)
}

// cleanUpAtStart removes the sandboxes whose Pod is gone, and requests the collection of leaked addresses. It acts only
// once, when the node's Pods have synced.
func (p *Pods) cleanUpAtStart() {
	if p.cleanedUp || !p.Ready("") || !p.isRestored() {
		return
	}
	p.cleanedUp = true
	for _, s := range p.sandboxes() {
		if s.PodName != "" && !p.view.IsOfItsPod(s) {
			p.removeIfPodGone(s)
		}
	}
	p.reserveStatusIPs()
	p.leaks.due = true
}

// removeIfPodGone removes a sandbox if the API server confirms that its Pod is not on this node, or has abandoned the
// sandbox. The cache is not enough, because the first list of Pods may have come from a partitioned API server. If the
// request fails, the sandbox stays and the request is retried.
func (p *Pods) removeIfPodGone(s *state.Sandbox) {
	p.env.Cluster.Get(boundary.KindPod, s.PodNamespace, s.PodName, func(o runtime.Object, err error) {
		pod, _ := o.(*corev1.Pod)
		switch {
		case p.wanted.Get(s.Unit()) != s: // A DEL has removed it.
		case err == nil && pod != nil && pod.Spec.NodeName == p.env.Cfg.NodeName && !p.isAbandoned(s, pod):
		case err == nil || apierrors.IsNotFound(err):
			p.logRemoval(s, "its Pod no longer runs on this node")
			p.removeSandbox(s)
			p.env.Wake()
		default:
			p.env.Clock.AfterFunc(podTimeout, boundary.Background, func() { p.removeIfPodGone(s) })
		}
	})
}
