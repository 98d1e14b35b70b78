//go:build linux

package operator

import (
	"cmp"
	"fmt"
	"net/netip"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/lib/version"
)

const kubeconfig = "/var/lib/towtank-cluster/admin.kubeconfig"

var cache = cmp.Or(os.Getenv("TOWTANK_CACHE"), "/var/cache/towtank")

type cluster struct {
	*WithT
	t *testing.T
}

// newShop creates the namespace shop, with a client Pod on node1. For each name in servers, it creates a Pod on node2
// and a NodePort Service. It skips the test unless TOWTANK_CLUSTER is set.
func newShop(t *testing.T, servers ...string) *cluster {
	if os.Getenv("TOWTANK_CLUSTER") == "" {
		t.Skip("needs make cluster") // that takes root and minutes: see the make targets in doc.go
	}
	t.Setenv("KUBECONFIG", kubeconfig)
	t.Setenv("PATH", filepath.Join(cache, "kubernetes/bin")+":"+os.Getenv("PATH"))
	c := &cluster{NewWithT(t), t}
	c.run("kubectl create namespace shop")
	t.Cleanup(func() { c.run("kubectl delete namespace shop") })
	c.run("kubectl -n shop wait --for=create serviceaccount/default")
	pod := func(name, node string) {
		c.apply(fmt.Sprintf(`{apiVersion: v1, kind: Pod, metadata: {name: %s, namespace: shop, labels: {app: %[1]s}},
  spec: {nodeName: %s, terminationGracePeriodSeconds: 0, containers: [{name: c, image: %q, command: [sleep, infinity],
    env: [{name: PASSWORD, value: %s}], ports: [{containerPort: 8080}]}]}}`, name, node, version.Image, password))
	}
	pod("client", "node1")
	for _, name := range servers {
		pod(name, "node2")
		c.run("kubectl -n shop expose pod " + name + " --type=NodePort --port=80 --target-port=8080")
	}
	c.run("kubectl -n shop wait --for=condition=Ready pods --all --timeout=2m")
	return c
}

const password = "open-sesame"

// try runs a shell command, and returns its combined output.
func (c *cluster) try(line string) (string, error) {
	out, err := exec.Command("sh", "-c", line).CombinedOutput()
	return strings.TrimSpace(string(out)), err
}

func (c *cluster) run(line string) string {
	c.t.Helper()
	out, err := c.try(line)
	c.Expect(err).NotTo(HaveOccurred(), "%s\n%s", line, out)
	return out
}

func (c *cluster) apply(manifest string) {
	c.t.Helper()
	c.run("kubectl apply -f - <<'END'\n---\n" + manifest + "\nEND")
}

func (c *cluster) address(object, field string) netip.Addr {
	c.t.Helper()
	return netip.MustParseAddr(c.run("kubectl -n shop get " + object + " -o jsonpath={" + field + "}"))
}
