package check

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	corev1 "k8s.io/api/core/v1"

	"towtank/agent"
	"towtank/agent/config"
)

const rowEncryption = "Encryption"

func (f *clusterState) encrypts() bool {
	return (&config.Config{Encryption: string(f.settings.Encryption)}).Encrypts()
}

// encryptionChecks checks that each of the given nodes has a WireGuard session with every other node, and that the
// agent setting clusterCIDRs is correct. It returns nil if encryption is off.
//
// It reads the agents' status instead of sending packets, because in the encryption mode "preferred", connections also
// succeed without a session.
func (c *cluster) encryptionChecks(ctx context.Context, f *clusterState, nodes []corev1.Node) (out []Check) {
	if !f.encrypts() {
		return nil
	}
	answers := make([]chan string, len(nodes))
	for i, n := range nodes {
		answers[i] = make(chan string, 1)
		go func() {
			e, err := c.encryptionOf(f.agents[n.Name])
			if err != nil {
				answers[i] <- fmt.Sprintf("the status of the agent on %s was not read: %v", n.Name, err)
				return
			}
			answers[i] <- whyUnencrypted(n.Name, string(f.settings.Encryption), e)
		}()
	}
	for i, n := range nodes {
		why := fmt.Sprintf("the agent on %s did not report its status in time", n.Name)
		select {
		case why = <-answers[i]:
		case <-ctx.Done():
		}
		if why != "" {
			out = append(out, Check{What: rowEncryption, To: n.Name, Why: why})
		}
	}
	if why := c.wrongClusterCIDRs(ctx, f); why != "" {
		out = append(out, Check{What: rowEncryption, To: "clusterCIDRs", Why: why})
	}
	if len(out) == 0 && len(nodes) > 0 {
		const format = "%s; %d of %d nodes have a WireGuard session with every other node"
		text := fmt.Sprintf(format, f.settings.Encryption, len(nodes), len(f.nodes))
		sampled := len(nodes) < len(f.nodes)
		if sampled {
			text += "; raise --nodes to ask the others"
		}
		out = append(out, Check{What: rowEncryption, OK: true, Untested: sampled, To: text})
	}
	return out
}

func (c *cluster) encryptionOf(pod *corev1.Pod) (*agent.Encryption, error) {
	if pod == nil {
		return nil, fmt.Errorf("the node has no agent")
	}
	in, out, err := c.Exec(pod.Namespace, pod.Name, "towtank-agent", "status", "--json")
	if err != nil {
		return nil, err
	}
	defer func() { _ = in.Close() }()
	var status agent.Status
	err = json.NewDecoder(out).Decode(&status)
	return status.Encryption, err
}

// whyUnencrypted explains why the named node does not encrypt its traffic to all other nodes, or returns "" if there is
// no problem. mode is the configured encryption mode, and e is the encryption status that the node's agent reports.
func whyUnencrypted(node, mode string, e *agent.Encryption) string {
	switch {
	case e == nil || e.Mode != mode:
		return fmt.Sprintf("the agent on %s does not run with encryption: %s yet", node, mode)
	case !e.Published:
		return fmt.Sprintf("the agent on %s has not published its public key: read its log", node)
	}
	in := map[string][]string{}
	for _, p := range e.Peers {
		in[p.State] = append(in[p.State], p.Node)
	}
	const maxNamed = 5
	named := func(nodes []string) string {
		if len(nodes) > maxNamed {
			return fmt.Sprintf("%s and %d more", strings.Join(nodes[:maxNamed], ", "), len(nodes)-maxNamed)
		}
		return strings.Join(nodes, ", ")
	}
	if nodes := in[agent.PeerNoKey]; len(nodes) > 0 {
		return fmt.Sprintf("%s has no public key of %s", node, named(nodes))
	}
	if nodes := in[agent.PeerNoHandshake]; len(nodes) > 0 {
		return fmt.Sprintf("%s has no handshake with %s: see whether something between them drops UDP port %d", node,
			named(nodes), config.WireGuardPort)
	}
	return ""
}
