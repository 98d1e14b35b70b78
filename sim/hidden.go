package sim

import (
	"towtank/agent"
	"towtank/sim/host"
	"towtank/sim/kubelet"
)

// A package that can reach a type through fields or methods pays for it: Go loads the type, and compiles the methods of
// generic instances again. Every test of a user can reach World, so World keeps its largest parts in fields of type
// any. These functions return them. They must be neither methods nor inlined, because both lead to the types again.

// loopOf returns nil for the controller.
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
