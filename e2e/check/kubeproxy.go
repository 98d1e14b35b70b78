package check

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/internal/datapath/kubeproxy"
)

// kubeProxyAdvice warns if one of the given nodes has iptables rules of kube-proxy, although the agents replace
// kube-proxy and will not remove those rules. The agents report the tables of the nftables mode themselves.
func (f *clusterState) kubeProxyAdvice(
	ctx context.Context, nodes []corev1.Node, hasRules func(agent *corev1.Pod) bool,
) []Check {
	if !f.settings.ReplacesKubeProxy() || f.settings.RemoveKubeProxyRules {
		return nil
	}
	answers := make([]chan bool, len(nodes))
	for i, n := range nodes {
		answers[i] = make(chan bool, 1)
		go func() { answers[i] <- hasRules(f.agents[n.Name]) }()
	}
	var affected []string
	for i, n := range nodes {
		select {
		case found := <-answers[i]:
			if found {
				affected = append(affected, n.Name)
			}
		case <-ctx.Done():
		}
	}
	if len(affected) == 0 {
		return nil
	}
	text := fmt.Sprintf("kube-proxy has rules on %s; once it has stopped, they keep the ports of deleted Services "+
		"open; set removeKubeProxyRules: true, or remove them yourself (see docs/plugin/services.md)",
		strings.Join(affected, ", "))
	return []Check{{What: "Advice", To: text, OK: true, Advice: true}}
}

// hasKubeProxyRules reports whether the node of the given agent Pod has rules of kube-proxy in either backend of
// iptables. It returns false if the rules cannot be read.
func (c *cluster) hasKubeProxyRules(agent *corev1.Pod) bool {
	if agent == nil {
		return false
	}
	// The commands name no table, because iptables-legacy-save would load it.
	for _, program := range []string{"iptables", "ip6tables", "iptables-legacy", "ip6tables-legacy"} {
		in, out, err := c.Exec(agent.Namespace, agent.Name, program+"-save")
		if err != nil {
			continue
		}
		found := jumpsToKubeProxy(out)
		_ = in.Close()
		if found {
			return true
		}
	}
	return false
}

// jumpsToKubeProxy reports whether the chain PREROUTING leads to a chain of kube-proxy, in the output of iptables-save.
func jumpsToKubeProxy(saved io.Reader) (found bool) {
	for lines := bufio.NewScanner(saved); lines.Scan(); {
		line := lines.Text()
		if strings.HasPrefix(line, "-A PREROUTING ") && kubeproxy.IsChain(line[strings.LastIndexByte(line, ' ')+1:]) {
			found = true
		}
	}
	return found
}
