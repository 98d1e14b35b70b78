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

// firewallAdvice returns a warning for each of the given nodes whose iptables rules probably do not treat Pod traffic
// as its administrator expects. See forwardAdvice.
func (c *cluster) firewallAdvice(ctx context.Context, f *clusterState, nodes []corev1.Node) (out []Check) {
	answers := make([]chan string, len(nodes))
	for i, n := range nodes {
		answers[i] = make(chan string, 1)
		go func() {
			agent := f.agents[n.Name]
			v4 := c.readFilterTable(agent, "iptables")
			v6 := c.readFilterTable(agent, "ip6tables")
			answers[i] <- forwardAdvice(n.Name, v4, v6, f.settings.HostRulesFirst)
		}()
	}
	for i, n := range nodes {
		advice := forwardAdvice(n.Name, "", "", f.settings.HostRulesFirst)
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

// forwardAdvice returns a warning about the chain FORWARD of the named node, or "". v4 and v6 are the node's IPv4 and
// IPv6 filter tables, in iptables-save format. With hostRulesFirst, the warning quotes a rule that cuts Pods off.
// Without it, the warning quotes a rule that Pod traffic bypasses.
func forwardAdvice(node, v4, v6 string, hostRulesFirst bool) string {
	rules := append(blockingRules(v4), blockingRules(v6)...)
	catchAll := slices.IndexFunc(rules, func(r blockingRule) bool { return r.isCatchAll })
	switch {
	case len(rules) == 0 && !strings.Contains(v4+v6, host.SetPrefix): // a running agent has chains of its own
		return fmt.Sprintf("the firewall of %s could not be read, so its FORWARD rules were not checked", node)
	case hostRulesFirst && catchAll >= 0:
		return fmt.Sprintf("on %s, the rule %q stops all forwarded packets that no earlier rule accepts, and so may "+
			"cut Pods off from the outside; accept Pod traffic before it, or set hostRulesFirst: false", node,
			rules[catchAll].text)
	case hostRulesFirst:
		return ""
	case len(rules) > 0:
		return fmt.Sprintf("on %s, Pod traffic bypasses the rule %q (1 of %d); hostRulesFirst: true applies such "+
			"rules, even if they then drop all of it", node, rules[max(catchAll, 0)].text, len(rules))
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

// blockingRule is a DROP or REJECT rule of the node's administrator.
type blockingRule struct {
	text string
	// isCatchAll is set if the rule, and each jump on the way to it, may match every new connection of a Pod.
	isCatchAll bool
}

// blockingRules returns the DROP and REJECT rules of the FORWARD chain, and of the chains that can be reached from
// FORWARD. filterTable is the output of iptables-save. The result leaves out unconditional rules in FORWARD itself,
// which the agent's rules always precede. It also leaves out rules for invalid packets, and the chains that Towtank,
// Kubernetes and Docker manage.
func blockingRules(filterTable string) (out []blockingRule) {
	chains := map[string][][]string{}
	for line := range strings.Lines(filterTable) {
		if words, err := host.SplitWords(strings.TrimSpace(line)); err == nil && len(words) > 3 && words[0] == "-A" {
			chains[words[1]] = append(chains[words[1]], words)
		}
	}
	// A chain is walked again if a later jump leads all packets to it.
	walkedByAll := map[string]bool{}
	var walk func(chain string, isReachedByAll bool)
	walk = func(chain string, isReachedByAll bool) {
		if byAll, walked := walkedByAll[chain]; byAll || (walked && !isReachedByAll) {
			return
		}
		walkedByAll[chain] = isReachedByAll
		for _, words := range chains[chain] {
			at := slices.IndexFunc(words[:len(words)-1], func(w string) bool { return w == "-j" || w == "-g" })
			if at < 0 {
				continue
			}
			matches := words[2:at]
			isFinal := chain == "FORWARD" && len(conditionsOf(matches)) == 0
			isCatchAll := isReachedByAll && !slices.ContainsFunc(conditionsOf(matches), selectsSomePodTraffic)
			switch target := words[at+1]; {
			case target == "DROP" || target == "REJECT":
				if !isFinal && !slices.Contains(words, "INVALID") {
					isForOneInterface := slices.ContainsFunc(conditionsOf(matches), func(c condition) bool {
						return c.option == "-o" && !c.isNegated
					})
					out = append(out, blockingRule{strings.Join(words, " "), isCatchAll && !isForOneInterface})
				}
			case !isManaged(target):
				walk(target, isCatchAll)
			}
		}
	}
	walk("FORWARD", true)
	return out
}

// condition is one match of an iptables rule, such as "! -i lo".
type condition struct {
	isNegated     bool
	option, value string
}

// conditionsOf returns the conditions in the given words of an iptables rule. Comments and the names of modules are no
// conditions.
func conditionsOf(words []string) (list []condition) {
	for i, word := range words {
		if !strings.HasPrefix(word, "-") || word == "-m" || word == "--comment" {
			continue
		}
		c := condition{isNegated: i > 0 && words[i-1] == "!", option: word}
		if i+1 < len(words) {
			c.value = words[i+1]
		}
		list = append(list, c)
	}
	return list
}

// selectsSomePodTraffic reports whether c lets a rule match only a part of the Pods' new connections to the outside, or
// none of them.
func selectsSomePodTraffic(c condition) bool {
	switch c.option {
	case "-i":
		return (c.value == "gw0") == c.isNegated
	case "-o":
		return false // the uplink has any name
	case "--ctstate", "--state":
		return slices.Contains(strings.Split(c.value, ","), "NEW") == c.isNegated
	}
	return true
}

func isManaged(chain string) bool {
	return chain != "DOCKER-USER" && slices.ContainsFunc([]string{host.SetPrefix, "KUBE-", "DOCKER"},
		func(prefix string) bool { return strings.HasPrefix(chain, prefix) })
}
