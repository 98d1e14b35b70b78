//go:build linux

package operator

import (
	"fmt"
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	. "github.com/onsi/gomega"

	"towtank/internal/peer"
	"towtank/internal/remote"
	"towtank/lib/version"
)

// An application runs without policies, and the commands of docs/plugin/default-deny.md make its namespace
// default-deny:
//
//	outside ──node port──▶ web ──▶ api ──▶ db        each of them also uses DNS,
//	client ────────────────▶┘       └──▶ API server   and the stranger does nothing until the end
func TestDefaultDeny(t *testing.T) {
	c := newShop(t)
	page, err := os.ReadFile("../../../docs/plugin/default-deny.md")
	c.Expect(err).NotTo(HaveOccurred())
	commands := regexp.MustCompile(`(?m)^(.*\S) +# \d\. `).FindAllStringSubmatch(string(page), -1)
	c.Expect(commands).To(HaveLen(4))
	c.applySettings("flowLog=all", "networkPolicy=audit")
	t.Cleanup(func() { c.applySettings() })
	longEnough := time.After(time.Minute) // a shorter recording counts as incomplete
	a := newApplication(c)
	a.expectWorking()
	<-longEnough

	dir := t.TempDir()
	for _, command := range commands {
		t.Log("$ " + command[1] + "\n" + c.run("cd "+dir+" && "+command[1]))
	}
	t.Log(c.run("cat " + dir + "/policies.yaml"))
	// try reports that removing the node port would break the connections from outside, including masqueraded ones.
	closed, err := c.try("cd " + dir + " && kubectl -n shop create service clusterip web --tcp=80:8080 " +
		"--dry-run=client -o yaml | towtank try cluster: - -n shop --seen seen.json")
	c.Expect(err).To(MatchError("exit status 1"), closed)
	c.Expect(closed).To(And(ContainSubstring("LOST      node/"), ContainSubstring("has no node port")))
	forbidden := [][2]string{{"stranger", "api"}, {"stranger", "db"}, {"web", "db"}, {"db", "api"}, {"client", "db"}}
	for _, pair := range forbidden {
		c.Expect(a.dial(pair[0], pair[1])).To(Equal(peer.OK), "in audit mode: %v", pair)
	}
	// The policies do not allow these connections, so try reports them as lost when it gets a new recording.
	c.run("cd " + dir + " && " + commands[0][1])
	out, err := c.try("cd " + dir + " && " + commands[2][1])
	c.Expect(err).To(MatchError("exit status 1"), out)
	c.Expect(strings.Count(out, "LOST ")).To(Equal(len(forbidden)), out)

	c.applySettings("flowLog=all", "networkPolicy=enforce")
	for _, pair := range forbidden {
		c.Eventually(a.dial, time.Minute).WithArguments(pair[0], pair[1]).Should(Equal(peer.Drop), "%v", pair)
	}
	a.expectWorking()
	c.run("kubectl -n shop rollout restart deployment && kubectl -n shop rollout status --timeout=3m deployment")
	a.connect()
	a.expectWorking()
	c.Expect(a.dial("stranger", "db")).To(Equal(peer.Drop))
}

// applySettings installs the chart again with some settings changed, and waits for the agents.
func (c *cluster) applySettings(changed ...string) {
	chart := cache + "/dist/towtank-" + version.Release + ".tgz"
	line := "helm upgrade towtank " + chart + " -n kube-system -f ../values.yaml"
	for _, setting := range changed {
		line += " --set settings." + setting
	}
	c.run(line)
	c.run("kubectl -n kube-system rollout status --timeout=5m daemonset/towtank-agent")
}

type application struct {
	*cluster
	// peers are the processes in the Pods, by the label app.
	peers map[string][]*peer.Client
}

var replicasByApp = map[string]int{"web": 2, "api": 2, "db": 1, "stranger": 1}

func newApplication(c *cluster) *application {
	for _, name := range slices.Sorted(maps.Keys(replicasByApp)) {
		c.apply(fmt.Sprintf(`{apiVersion: apps/v1, kind: Deployment, metadata: {name: %s, namespace: shop},
  spec: {replicas: %d, selector: {matchLabels: {app: %[1]s}}, template: {metadata: {labels: {app: %[1]s}},
    spec: {terminationGracePeriodSeconds: 0,
      containers: [{name: c, image: %[3]q, command: [sleep, infinity], ports: [{containerPort: 8080}]}]}}}}`,
			name, replicasByApp[name], version.Image))
	}
	c.run("kubectl -n shop expose deployment web --port=80 --target-port=8080 --type=NodePort")
	c.run("kubectl -n shop expose deployment api --port=80 --target-port=8080")
	c.run("kubectl -n shop expose deployment db --port=80 --target-port=8080")
	c.run("kubectl -n shop rollout status --timeout=3m deployment")
	a := &application{cluster: c}
	a.connect()
	return a
}

// connect starts a server in each Pod.
func (a *application) connect() {
	api, err := remote.Connect("", "")
	a.Expect(err).NotTo(HaveOccurred())
	a.peers = map[string][]*peer.Client{}
	for _, app := range append(slices.Collect(maps.Keys(replicasByApp)), "client") {
		pods := func() []string {
			return strings.Fields(a.run("kubectl -n shop get pods -o jsonpath={.items[*].metadata.name} -l app=" + app))
		}
		a.Eventually(pods, time.Minute, time.Second).Should(HaveLen(max(replicasByApp[app], 1)))
		for _, pod := range pods() {
			p, _, err := api.Peer("shop", pod)
			a.Expect(err).NotTo(HaveOccurred())
			if app != "client" {
				a.Expect(p.Serve(peer.Port{Proto: "tcp", Port: 8080, Name: pod})).To(Succeed())
			}
			a.peers[app] = append(a.peers[app], p)
		}
	}
}

// dial looks up a Service in DNS and connects to it, from the first Pod of a client.
func (a *application) dial(client, service string) (peer.Verdict, error) {
	r, err := dialName(a.peers[client][0], service+".shop.svc.cluster.local", 80)
	return r.Verdict, err
}

func dialName(p *peer.Client, name string, port uint16) (peer.Result, error) {
	addresses, err := p.Resolve(name)
	if err != nil || len(addresses) == 0 {
		return peer.Result{}, fmt.Errorf("%s has no address: %w", name, err)
	}
	return p.Dial(peer.Flow{Proto: "tcp", To: addresses[0], Port: port})
}

// expectWorking checks that each client Pod gets a reply from each endpoint of the Service that it uses, that the node
// port is reachable from outside, and that api reaches the API server.
func (a *application) expectWorking() {
	a.t.Helper()
	for _, pair := range [][2]string{{"client", "web"}, {"web", "api"}, {"api", "db"}} {
		for _, p := range a.peers[pair[0]] {
			answered := map[string]bool{}
			a.Eventually(func() (map[string]bool, error) {
				r, err := dialName(p, pair[1]+".shop.svc.cluster.local", 80)
				if r.Verdict == peer.OK && strings.HasPrefix(r.Name, pair[1]+"-") {
					answered[r.Name] = true
				}
				return answered, err
			}, time.Minute).Should(HaveLen(replicasByApp[pair[1]]), "%v", pair)
		}
	}
	a.run("kubectl -n shop exec deployment/api -- timeout 5 bash -c ': </dev/tcp/$KUBERNETES_SERVICE_HOST/443'")
	port := a.run("kubectl -n shop get service web -o jsonpath={.spec.ports[0].nodePort}")
	for _, node := range []string{"node1", "node2"} {
		at := a.address("node/"+node, ".status.addresses[0].address")
		for range 6 {
			a.run(fmt.Sprintf("ip netns exec towtank-outside timeout 5 bash -c ': </dev/tcp/%s/%s'", at, port))
		}
	}
}
