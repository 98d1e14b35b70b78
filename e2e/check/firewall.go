package check

import (
	"context"
	"fmt"
	"io"
	"slices"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/datapath/host"
)

// firewallAdvice returns a warning for each of the given nodes on which Pod traffic bypasses an iptables DROP or REJECT
// rule, because Towtank's rules come first. It also warns about nodes whose rules could not be read. It returns nil if
// the agent setting hostRulesFirst is true.
func (c *cluster) firewallAdvice(ctx context.Context, f *clusterState, nodes []corev1.Node) (out []Check) {
	if f.settings.HostRulesFirst {
		return nil
	}
	answers := make([]chan string, len(nodes))
	for i, n := range nodes {
		answers[i] = make(chan string, 1)
		go func() {
			agent := f.agents[n.Name]
			v4 := c.readFilterTable(agent, "iptables")
			v6 := c.readFilterTable(agent, "ip6tables")
			answers[i] <- bypassAdvice(n.Name, v4, v6)
		}()
	}
	for i, n := range nodes {
		advice := bypassAdvice(n.Name, "", "")
		select {
		case advice = <-answers[i]:
		case <-ctx.Done():
		}
		if advice != "" {
			out = append(out, Check{What: "Advice", OK: true, Advice: true, To: advice})
		}
	}
	return out
}

// bypassAdvice returns a warning about the firewall of the named node. v4 and v6 are the node's IPv4 and IPv6 filter
// tables, in iptables-save format. The first case that applies gives the result:
//
//   - If Pod traffic bypasses a DROP or REJECT rule, the warning quotes the first such rule.
//   - If neither table has a Towtank chain, the warning says that the firewall could not be read. A running agent has a
//     chain for each IP family in use.
//   - In all other cases, the result is "".
func bypassAdvice(node, v4, v6 string) string {
	if rules := append(bypassedRules(v4), bypassedRules(v6)...); len(rules) > 0 {
		return fmt.Sprintf("on %s, Pod traffic bypasses the rule %q (1 of %d); hostRulesFirst: true applies such "+
			"rules, even if they then drop all of it", node, rules[0], len(rules))
	}
	if !strings.Contains(v4+v6, host.SetPrefix) {
		return fmt.Sprintf("the firewall of %s could not be read; Pod traffic bypasses its FORWARD rules", node)
	}
	return ""
}

// readFilterTable returns a node's filter table in iptables-save format, read through the given agent Pod. program is
// "iptables" or "ip6tables". After an error, the result is partial or empty.
func (c *cluster) readFilterTable(agent *corev1.Pod, program string) string {
	if agent == nil {
		return ""
	}
	in, out, err := c.Exec(agent.Namespace, agent.Name, program+"-save", "-t", "filter")
	if err != nil {
		return ""
	}
	defer func() { _ = in.Close() }()
	text, _ := io.ReadAll(out)
	return string(text)
}

// bypassedRules returns the node's firewall rules that Pod traffic bypasses. filterTable is the output of
// iptables-save. The result has the DROP and REJECT rules of the FORWARD chain, and of the chains that can be reached
// from FORWARD. The result leaves out unconditional rules in FORWARD itself, rules for invalid packets, and the chains
// that Towtank, Kubernetes and Docker manage.
func bypassedRules(filterTable string) (out []string) {
	chains := map[string][][]string{}
	for line := range strings.Lines(filterTable) {
		if words, err := host.SplitWords(strings.TrimSpace(line)); err == nil && len(words) > 3 && words[0] == "-A" {
			chains[words[1]] = append(chains[words[1]], words)
		}
	}
	var walk func(chain string)
	walk = func(chain string) {
		rules := chains[chain]
		delete(chains, chain)
		for _, words := range rules {
			at := slices.IndexFunc(words[:len(words)-1], func(w string) bool { return w == "-j" || w == "-g" })
			if at < 0 {
				continue
			}
			unconditional := at == 2 || (at == 6 && words[3] == "comment")
			final := chain == "FORWARD" && unconditional
			switch target := words[at+1]; {
			case target == "DROP" || target == "REJECT":
				if !final && !slices.Contains(words, "INVALID") {
					out = append(out, strings.Join(words, " "))
				}
			case !isManaged(target):
				walk(target)
			}
		}
	}
	walk("FORWARD")
	return out
}

func isManaged(chain string) bool {
	return chain != "DOCKER-USER" && slices.ContainsFunc([]string{host.SetPrefix, "KUBE-", "DOCKER"},
		func(prefix string) bool { return strings.HasPrefix(chain, prefix) })
}
