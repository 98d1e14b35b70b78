package sim

import (
	"towtank/agent"
	"towtank/sim/host"
	"towtank/sim/kubelet"
)

// If a package can reach a type through fields or methods, Go loads that type when it compiles the package, and
// compiles the methods of generic instances again. Every user's test can reach World, so to keep builds fast, World
// stores its largest parts in fields of type any. The functions below return them with their real types. They must be
// neither methods nor inlined, because either would make the types reachable again.

// loopOf returns the event loop of the agent process p, or nil if p is the controller.
//
//go:noinline
func loopOf(p *proc) *agent.Loop {
	loop, _ := p.loop.(*agent.Loop)
	return loop
}

//go:noinline
func inboxOf(p *proc) *agent.Inbox { return p.inbox.(*agent.Inbox) }

//go:noinline
func kubeletOf(w *World) *kubelet.Kubelet[*host.Netns] {
	return w.kubelet.(*kubelet.Kubelet[*host.Netns])
}
