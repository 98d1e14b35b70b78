//go:build linux

package main

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/lib/version"
)

const (
	chart = "dist/towtank-" + version.Release + ".tgz"
	// waitTimeout limits each wait. It only catches hangs: emulated nodes take minutes for a rollout.
	waitTimeout = 15 * time.Minute
)

// TestOperator follows an operator from the installation to the removal. The upgrade comes last, so that both this
// chart and the earlier one are installed on nodes that have no Towtank.
func TestOperator(t *testing.T) {
	if os.Getenv(releaseVariable) == "" {
		t.Skip("needs make cluster-kubeadm") // that takes root and half an hour
	}
	t.Chdir("../..")
	o := &operator{}
	for _, step := range []struct {
		name string
		run  func()
	}{
		{"install", o.install}, {"iptables", o.iptables}, {"egress", o.egress}, {"check", o.check},
		{"nftables", o.nftables}, {"domains", o.domains}, {"encryption", o.encryption},
		{"uninstall", o.uninstall}, {"upgrade", o.upgrade},
	} {
		passed := t.Run(step.name, func(t *testing.T) {
			o.WithT = NewWithT(t)
			o.t = t
			o.SetDefaultEventuallyTimeout(waitTimeout)
			o.SetDefaultEventuallyPollingInterval(2 * time.Second)
			defer o.describeFailure()
			step.run()
		})
		if !passed {
			return
		}
	}
}

// operator holds the state that the steps of TestOperator share. Each step creates the objects that it needs, so -run
// can repeat it.
type operator struct {
	*WithT
	t     *testing.T // of the current step
	hosts map[string]*host
}

// run runs a script at the top of the checkout, and returns its output.
func (o *operator) run(format string, a ...any) string {
	o.t.Helper()
	script := fmt.Sprintf(format, a...)
	out, err := exec.Command("sh", "-ec", script).CombinedOutput()
	o.Expect(err).NotTo(HaveOccurred(), "%s\n%s", script, out)
	return strings.TrimSpace(string(out))
}

func (o *operator) runOn(n node, script string) string {
	o.t.Helper()
	shell, err := n.dialShell()
	o.Expect(err).NotTo(HaveOccurred())
	out, err := n.runIn(shell, script)
	o.Expect(err).NotTo(HaveOccurred())
	return out
}

// describeFailure logs the cluster's state, because the cluster is removed when the test ends.
func (o *operator) describeFailure() {
	if o.t.Failed() {
		out, _ := exec.Command("sh", "-c", `kubectl get nodes,pods -A -o wide
			kubectl events -A --types=Warning | tail -n 40
			kubectl -n kube-system logs -l app.kubernetes.io/name=towtank --prefix --tail=30`).CombinedOutput()
		o.t.Logf("the cluster:\n%s", out)
	}
}

// install installs the chart with its default values, on Debian's containerd with its own configuration.
func (o *operator) install() {
	for _, n := range nodes {
		o.Expect(o.runOn(n, "containerd config dump")).To(ContainSubstring(`bin_dir = "/usr/lib/cni"`))
		o.runOn(n, "test ! -e /usr/lib/cni; test ! -e /opt/cni")
	}
	o.Expect(o.run("kubectl get node node1 -o jsonpath={.spec.taints}")).To(ContainSubstring("/control-plane"))
	api := o.run("kubectl get endpointslice kubernetes -o jsonpath={.endpoints[*].addresses[*]}")
	o.Expect(api).To(Equal(nodes[0].ip.String()))
	o.run("helm install towtank %s -n kube-system --wait --timeout %s", chart, waitTimeout)
	o.startDNS()
	for _, n := range nodes {
		o.runOn(n, "test -d /sys/class/net/ovs-system") // the kernel's datapath
		o.Expect(o.runOn(n, "cat /etc/cni/net.d/*")).To(ContainSubstring(`"1.1.0"`), "portmap supports CNI 1.1.0")
	}
}

// startDNS starts CoreDNS, which becomes ready only if its Pod reaches the API server through the Service.
func (o *operator) startDNS() {
	o.run(`kubectl -n kube-system scale deployment/coredns --replicas=1
		kubectl -n kube-system rollout status deployment/coredns --timeout=%s`, waitTimeout)
}

func (o *operator) iptables() { o.testPaths("iptables") }

func (o *operator) nftables() {
	o.useNftables()
	o.testPaths("nftables")
}

func (o *operator) useNftables() {
	o.run(`kubectl -n kube-system get configmap kube-proxy -o yaml | sed 's/^    mode: .*/    mode: nftables/' |
			kubectl replace -f -
		kubectl -n kube-system delete pods -l k8s-app=kube-proxy`)
}

// egress checks the source addresses that the outside host sees.
func (o *operator) egress() {
	o.createShop(version.Image)
	o.addEgress()
	o.Expect(o.dial(path{from: "web2", to: "outside"}).Source).To(Equal(nodes[1].ip), "a Pod that has no Egress")
}

func (o *operator) addEgress() {
	o.run("kubectl apply -f e2e/kubeadm/testdata/egress.yaml")
	for _, client := range []string{"client1", "client2"} {
		o.Eventually(o.dial).WithArguments(path{from: client, to: "outside"}).Should(HaveField("Source", egressIP))
	}
}

// check runs towtank check, while the Egress of the previous step exists.
func (o *operator) check() {
	listener, err := net.Listen("tcp", outsideIP+":0")
	o.Expect(err).NotTo(HaveOccurred())
	clientIP := func(w http.ResponseWriter, r *http.Request) { fmt.Fprintln(w, r.RemoteAddr) }
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(clientIP)}}
	server.Start()
	defer server.Close()
	out := o.run("towtank check --timeout 10m --outside %s", listener.Addr())
	o.t.Log(out)
	o.Expect(out).To(ContainSubstring(version.Image + " on 2 of 2 nodes"))
	o.Expect(out).To(MatchRegexp("shop leaves node. as " + egressIP.String()))
	o.run("kubectl delete -f e2e/kubeadm/testdata/egress.yaml")
	const checkPods = "--field-selector=metadata.namespace!=kube-system,metadata.namespace!=shop"
	o.run("kubectl wait --for=delete pods -A %s --timeout=%s", checkPods, waitTimeout)
}

// leftovers maps a command that lists a node's state to a regular expression that matches Towtank's part of the output.
var leftovers = map[string]string{
	"ip -o link":              `gw0|towtank-wg`,
	"ip -o address":           `10\.244\.|192\.168\.78\.150`,
	"ip rule":                 `\b11(600|85[678])\b`,
	"ip route show table all": `\b11(600|85[678])\b|10\.244\.`,
	"iptables-save":           `TOWTANK`,
	"ipset list -n":           `TOWTANK`,
	"nft list ruleset":        `(?i)towtank`,
	"find /etc/cni /opt/cni /usr/lib/cni /run/towtank /var/lib/towtank ! -type d": `towtank`,
}

// uninstall runs the commands of the documentation, while an Egress and a policy are in use.
func (o *operator) uninstall() {
	o.createShop(version.Image)
	o.addEgress()
	o.addPolicy()
	// No Pod can be deleted without a network plugin, and the next step needs nodes without Pods.
	o.hosts = nil
	o.run(`kubectl -n shop delete pods,services --all
		kubectl -n kube-system scale deployment/coredns --replicas=0
		kubectl -n kube-system wait --for=delete pods -l k8s-app=kube-dns --timeout=%s`, waitTimeout)
	for command, pattern := range leftovers {
		o.Expect(o.runOn(nodes[0], command)).To(MatchRegexp(pattern), "before the removal: %s", command)
	}
	page, err := os.ReadFile("docs/plugin/install.md")
	o.Expect(err).NotTo(HaveOccurred())
	commands := regexp.MustCompile(`(?s)\n## Uninstall\n.*?\n(    .*?)\n\n`).FindSubmatch(page)
	o.Expect(commands).NotTo(BeNil())
	o.run("%s", commands[1])
	o.run("kubectl -n kube-system wait --for=delete pods -l app.kubernetes.io/name=towtank --timeout=%s", waitTimeout)
	for _, n := range nodes {
		for command, pattern := range leftovers {
			o.Expect(o.runOn(n, command)).NotTo(MatchRegexp(pattern), "%s: %s", n.name, command)
		}
	}
	o.run("kubectl delete namespace shop; kubectl delete -f deploy/crds.yaml")
}
