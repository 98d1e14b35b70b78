package sim

import (
	"slices"
	"strings"

	"towtank/datapath/kubeproxy"
	"towtank/sim/effects"
)

// kubeProxySeam implements kubeproxy.Host on a simulated node, which has neither nftables nor virtual servers.
type kubeProxySeam struct{ p *proc }

// Listens treats a running Program named kube-proxy as a listener, because a Program opens no sockets.
func (k kubeProxySeam) Listens(done func(bool, error)) {
	n := k.p.node
	listens := n.ProgramName() == "kube-proxy"
	for _, port := range []uint16{kubeproxy.MetricsPort, kubeproxy.HealthPort} {
		listens = listens || n.hasWildcardListener(port)
	}
	k.p.post("kube-proxy's ports", func() { done(listens, nil) })
}

func (k kubeProxySeam) Find(done func(*kubeproxy.Leftovers, error)) {
	found := kubeproxy.Find(k.p.node.ns.KubeProxyState())
	k.p.post("kube-proxy's leftovers", func() { done(found, nil) })
}

func (k kubeProxySeam) Run(step kubeproxy.Step, done func(error)) {
	command := strings.Join(step.Command, " ")
	var err error
	k.p.effect(effect{
		class: effects.IPTables, lane: "host",
		text:    strings.Join(slices.Concat(step.Command, strings.Fields(step.Input)), " "),
		do:      func() { _, err = k.p.node.ns.Exec(command + "\n" + step.Input) },
		fail:    func(e error, _ bool) { done(e) },
		respond: func() { done(err) },
	})
}
