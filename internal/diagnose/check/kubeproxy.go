package check

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/services/serviceproxy"
	"towtank/datapath/kubeproxy"
)

// nodesToClean returns those of the given nodes on which rules of kube-proxy deserve advice. With removeKubeProxyRules,
// a node with a Pod of kube-proxy needs none, because its agent removes the rules once that Pod is gone.
func (c *cluster) nodesToClean(ctx context.Context, f *clusterState, nodes []corev1.Node) []corev1.Node {
	if !f.settings.ReplacesKubeProxy() || !f.settings.RemoveKubeProxyRules {
		return nodes
	}
	pods, err := c.Kube.CoreV1().Pods(metav1.NamespaceSystem).List(ctx, metav1.ListOptions{})
	if err != nil {
		return nodes
	}
	return withoutKubeProxy(nodes, pods.Items)
}

// withoutKubeProxy returns the nodes on which none of the Pods is kube-proxy.
func withoutKubeProxy(nodes []corev1.Node, pods []corev1.Pod) []corev1.Node {
	hasProxy := map[string]bool{}
	for i := range pods {
		if serviceproxy.IsKubeProxy(&pods[i]) {
			hasProxy[pods[i].Spec.NodeName] = true
		}
	}
	return slices.DeleteFunc(slices.Clone(nodes), func(n corev1.Node) bool { return hasProxy[n.Name] })
}

// kubeProxyAdvice warns if one of the given nodes has rules of kube-proxy, although the agents replace kube-proxy.
func (f *clusterState) kubeProxyAdvice(
	ctx context.Context, nodes []corev1.Node, hasRules func(agent *corev1.Pod) bool,
) []Check {
	if !f.settings.ReplacesKubeProxy() {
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
	remedy := "set removeKubeProxyRules: true, or remove them yourself"
	if f.settings.RemoveKubeProxyRules {
		remedy = "if they are still there a minute later, the agent's log says why"
	}
	text := fmt.Sprintf("kube-proxy has rules on %s; once it has stopped, they keep the ports of deleted Services "+
		"open; %s (see docs/plugin/services.md)", strings.Join(affected, ", "), remedy)
	return []Check{{What: "Advice", To: text, OK: true, Advice: true}}
}

// hasKubeProxyRules reports whether the node of the given agent Pod has rules of kube-proxy in either backend of
// iptables, or in nftables. It returns false if the rules cannot be read.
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
	in, out, err := c.Exec(agent.Namespace, agent.Name, "nft", "list", "tables")
	if err != nil {
		return false
	}
	defer func() { _ = in.Close() }()
	tables, _ := io.ReadAll(out)
	return strings.Contains(string(tables), " "+kubeproxy.NFTableName+"\n")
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
