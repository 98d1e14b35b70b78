package host

import (
	"strings"

	"towtank/datapath/host"
	"towtank/datapath/kubeproxy"
)

// KubeProxyState returns the state in which an agent searches for the leftovers of kube-proxy. To save time, it prints
// the rules and ipsets only if a chain or an ipset has the prefix of Kubernetes.
func (n *Netns) KubeProxyState() (state kubeproxy.State) {
	const prefix = "KUBE-"
	state.HasDevice = n.links[kubeproxy.Device] != nil
	found := false
	for name := range n.sets {
		found = found || strings.HasPrefix(name, prefix)
	}
	for _, st := range n.ip {
		for _, t := range st.iptables {
			for name := range t.chains {
				found = found || strings.HasPrefix(name, prefix)
			}
		}
	}
	if found {
		state.IPSets = n.ipsetSave()
		state.IPTables = []kubeproxy.SavedRules{
			{Program: "iptables", Text: n.iptablesSave(host.V4)},
			{Program: "ip6tables", Text: n.iptablesSave(host.V6)},
		}
	}
	return state
}
