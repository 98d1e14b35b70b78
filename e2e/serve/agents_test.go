//go:build linux

package serve

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	"k8s.io/client-go/tools/clientcmd"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"

	"towtank/internal/remote"
)

const agentLabels = "{app.kubernetes.io/name: towtank, app.kubernetes.io/component: agent}"

// lookAlikes is a format string for objects that imitate the agents: a tenant's copy of the DaemonSet, and two Pods
// with the agents' labels. One Pod names the real DaemonSet as its owner; the argument is that DaemonSet's UID.
const lookAlikes = `apiVersion: apps/v1
kind: DaemonSet
metadata: {name: towtank-agent, namespace: tenant, labels: ` + agentLabels + `}
spec:
  selector: {matchLabels: ` + agentLabels + `}
  template:
    metadata: {labels: ` + agentLabels + `}
    spec: {hostNetwork: true, containers: [{name: agent, image: look-alike}]}
---
apiVersion: v1
kind: Pod
metadata:
  name: forged
  namespace: default
  labels: ` + agentLabels + `
  ownerReferences: [{apiVersion: apps/v1, kind: DaemonSet, name: towtank-agent, uid: %[1]s, controller: true}]
spec: {nodeName: n1, hostNetwork: true, containers: [{name: agent, image: look-alike}]}
---
apiVersion: v1
kind: Pod
metadata: {name: stray, namespace: kube-system, labels: ` + agentLabels + `}
spec: {nodeName: n2, containers: [{name: agent, image: look-alike}]}
`

func (s *server) apply(t *testing.T, manifests string) {
	file := filepath.Join(t.TempDir(), "manifests.yaml")
	s.Expect(os.WriteFile(file, []byte("---\n"+manifests), 0o600)).To(Succeed()) // kubectl reads a leading { as JSON
	s.run("kubectl apply -f " + file)
}

// agents returns a function that lists the namespace and image of each agent Pod that the towtank command would use.
func agents(t *testing.T, c *remote.Cluster) func() ([]string, error) {
	return func() (found []string, err error) {
		pods, err := c.Agents(t.Context())
		for _, p := range pods {
			image, _, _ := strings.Cut(p.Spec.Containers[0].Image, ":")
			found = append(found, p.Namespace+" "+image)
		}
		return found, err
	}
}

// check, bundle and trace all find agents with remote.Cluster.Agents.
func TestLookAlikesAreNotAgents(t *testing.T) {
	s := start(t, "--no-controller-manager")
	admin, err := remote.Connect(s.kubeconfig, "")
	s.Expect(err).NotTo(HaveOccurred())
	s.run("kubectl apply -f ../../deploy/agent.yaml")
	real := ConsistOf("kube-system towtank", "kube-system towtank")
	s.Eventually(agents(t, admin), "3m", "200ms").Should(real)

	s.run("kubectl create namespace tenant")
	uid := s.run("kubectl -n kube-system get daemonset/towtank-agent -o jsonpath={.metadata.uid}")
	s.apply(t, fmt.Sprintf(lookAlikes, uid))
	s.eventually("kubectl -n tenant get pods -o jsonpath={..phase}").Should(Equal("Running Running"))
	s.Expect(agents(t, admin)()).To(real)

	// The documented role for towtank trace may not list DaemonSets.
	s.run("kubectl create clusterrole tracer --verb=list --resource=pods")
	s.run("kubectl create clusterrolebinding tracer --clusterrole=tracer --user=tracer")
	tracer, err := remote.Connect(s.login(t, func(a *clientcmdapi.AuthInfo) { a.Impersonate = "tracer" }), "")
	s.Expect(err).NotTo(HaveOccurred())
	s.Eventually(agents(t, tracer), "3m", "200ms").Should(real)

	s.run("kubectl -n kube-system delete daemonset towtank-agent")
	for _, c := range []*remote.Cluster{admin, tracer} {
		s.Eventually(func() error { _, err := c.Agents(t.Context()); return err }, "3m", "200ms").
			Should(MatchError(remote.ErrNoAgent))
	}

	// An administrator may install the agents in another namespace.
	manifests, err := os.ReadFile("../../deploy/agent.yaml")
	s.Expect(err).NotTo(HaveOccurred())
	s.run("kubectl create namespace network")
	s.apply(t, strings.ReplaceAll(string(manifests), "namespace: kube-system", "namespace: network"))
	s.Eventually(agents(t, admin), "3m", "200ms").Should(ConsistOf("network towtank", "network towtank"))
}

// login writes a copy of the kubeconfig, with change applied to its credentials, and returns the path.
func (s *server) login(t *testing.T, change func(*clientcmdapi.AuthInfo)) string {
	config, err := clientcmd.LoadFromFile(s.kubeconfig)
	s.Expect(err).NotTo(HaveOccurred())
	for _, auth := range config.AuthInfos {
		change(auth)
	}
	file := filepath.Join(t.TempDir(), "kubeconfig")
	s.Expect(clientcmd.WriteToFile(*config, file)).To(Succeed())
	return file
}
