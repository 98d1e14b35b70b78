//go:build linux

package netns

import (
	"cmp"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/e2e/machine/space"
	"towtank/internal/peer"
	"towtank/scenarios/runner"
)

// besideKubeProxy has a Service that the agent skips, so that kube-proxy translates its connections.
const besideKubeProxy = `option removeKubeProxyRules=true skipServices=default/old ip=dual
nodes n1
external ext
pod default/server node=n1 app=web
apply old.yaml
settle
-- old.yaml --
apiVersion: v1
kind: Service
metadata: {name: old}
spec:
  type: NodePort
  ipFamilyPolicy: RequireDualStack
  selector: {app: web}
  ports:
  - {name: tcp, port: 80, targetPort: 8080, nodePort: 30080}
  - {name: udp, port: 80, targetPort: 8080, nodePort: 30080, protocol: UDP}
`

// TestRealKubeProxyIsRemoved runs the real kube-proxy beside the agent in each of its modes, and kills it. The agent
// must remove all its state, and flush the UDP flows. The program is TOWTANK_KUBE_PROXY, or else the one in the PATH.
func TestRealKubeProxyIsRemoved(t *testing.T) {
	program, err := exec.LookPath(cmp.Or(os.Getenv("TOWTANK_KUBE_PROXY"), "kube-proxy"))
	if err != nil {
		t.Skip(err)
	}
	for _, variant := range []string{"iptables", "iptables-legacy", "nftables", "ipvs"} {
		t.Run(variant, func(t *testing.T) {
			t.Parallel()
			if variant == "ipvs" && !hasIPVS() {
				t.Skip("the kernel lacks IPVS; make test-guest runs this test in a guest")
			}
			removeRealKubeProxy(t, program, variant)
		})
	}
}

func hasIPVS() bool {
	_, err := os.Stat("/proc/net/ip_vs")
	return err == nil || exec.Command("modprobe", "--dry-run", "ip_vs").Run() == nil
}

func removeRealKubeProxy(t *testing.T, program, variant string) {
	g := NewWithT(t)
	g.SetDefaultEventuallyTimeout(5 * time.Minute)
	g.SetDefaultEventuallyPollingInterval(2 * time.Second)
	c := e2eNodes(t, besideKubeProxy)
	n1, err := c.source(runner.Machine{Name: "n1"})
	g.Expect(err).NotTo(HaveOccurred())
	ext, err := c.source(runner.Machine{Name: "ext"})
	g.Expect(err).NotTo(HaveOccurred())
	proxy := startKubeProxy(t, c, n1.space, program, variant)

	flows := map[uint64]peer.Flow{}
	for _, v6 := range []bool{false, true} {
		for _, proto := range []string{"tcp", "udp"} {
			flow := peer.Flow{Proto: proto, To: n1.addr(v6), Port: 30080, Token: "k"}
			g.Eventually(ext.space.Peer.Dial).WithArguments(flow).Should(HaveField("Name", "default/server"),
				proxy.Log.String)
			conn, _, err := ext.space.Peer.Open(flow)
			g.Expect(err).NotTo(HaveOccurred())
			flows[conn] = flow
		}
	}
	// Each call also sends on the open flows, so that their conntrack entries do not expire.
	state := func() string {
		for conn, flow := range flows {
			_, _ = ext.space.Peer.Send(conn, flow) // the outcome is checked at the end
		}
		return script(t, n1.space, "iptables-save; ip6tables-save; iptables-legacy-save; ip6tables-legacy-save; "+
			"ipset list -n; nft list tables; ip link; cat /proc/net/ip_vs || true")
	}
	// The kubelet shares KUBE-FIREWALL with kube-proxy. 7580 is the node port, as IPVS prints it.
	leftover := MatchRegexp(`[ :]KUBE-([^F]|FO)|\nKUBE-|table ip6? kube-proxy|kube-ipvs0|:7580 `)
	g.Expect(state()).To(leftover)
	if variant == "iptables" {
		// An agent that overlooks kube-proxy removes the rules within this time. If kube-proxy writes them again
		// between two looks, the agent keeps them from then on, and the wait for their removal fails.
		g.Consistently(state, time.Minute, time.Second).Should(ContainSubstring("-A KUBE-NODEPORTS"))
	}
	proxy.Kill()
	g.Eventually(state).ShouldNot(leftover)

	for conn, flow := range flows {
		g.Expect(ext.space.Peer.Dial(flow)).NotTo(HaveField("Name", "default/server"), "new %v", flow)
		// IPVS forwards a connection only while its virtual server exists.
		survives := flow.Proto == "tcp" && variant != "ipvs"
		result, err := ext.space.Peer.Send(conn, flow)
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(result.Name == "default/server").To(Equal(survives), "open %v: %v", flow, result)
	}
	if strings.HasPrefix(variant, "iptables") {
		g.Expect(state()).To(ContainSubstring("-A INPUT -j KUBE-FIREWALL"))
	}
}

// startKubeProxy starts kube-proxy in the namespace of the node n1. variant is its mode, or "iptables-legacy".
func startKubeProxy(t *testing.T, c *cluster, node *space.Space, program, variant string) *space.Process {
	g := NewWithT(t)
	dir := t.TempDir()
	mode, isLegacy := strings.CutSuffix(variant, "-legacy")
	if isLegacy {
		legacy, err := exec.LookPath("iptables-legacy")
		g.Expect(err).NotTo(HaveOccurred())
		for _, suffix := range []string{"", "-save", "-restore"} {
			g.Expect(os.Symlink(legacy, filepath.Join(dir, "iptables"+suffix))).To(Succeed())
			g.Expect(os.Symlink(legacy, filepath.Join(dir, "ip6tables"+suffix))).To(Succeed())
		}
	}
	api, err := c.serveAPI(node)
	g.Expect(err).NotTo(HaveOccurred())
	config := filepath.Join(dir, "config")
	kubeconfig := filepath.Join(dir, "kubeconfig")
	g.Expect(c.api.WriteKubeconfig(kubeconfig, "kube-proxy", "https://"+api.Addr().String())).To(Succeed())
	g.Expect(os.WriteFile(config, fmt.Appendf(nil, kubeProxyConfig, mode, 1, kubeconfig), 0o600)).To(Succeed())
	proxy, err := node.Start([]string{"PATH=" + dir + ":" + os.Getenv("PATH")}, nil, nil, program, "--config", config)
	g.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(proxy.Kill)
	return proxy
}
