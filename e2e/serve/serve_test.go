//go:build linux

package serve

import (
	"bufio"
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	. "github.com/onsi/gomega"

	"towtank/internal/serve/controlplane"
)

// server is a running towtank serve, or a plain API server if process is nil. Its methods run commands with its
// kubeconfig.
type server struct {
	*WithT
	process         *exec.Cmd
	kubeconfig, url string
}

func towtank(t *testing.T) string {
	dir := os.Getenv("TOWTANK_SERVE")
	if dir == "" {
		t.Skip("part of make test-serve") // it needs a built towtank and Kubernetes' programs; CI runs that target
	}
	return filepath.Join(dir, "towtank")
}

func start(t *testing.T, args ...string) *server {
	s := &server{WithT: NewWithT(t), process: exec.Command(towtank(t), append([]string{"serve"}, args...)...)}
	s.process.Stderr = os.Stderr
	out, err := s.process.StdoutPipe()
	s.Expect(err).NotTo(HaveOccurred())
	s.Expect(s.process.Start()).To(Succeed())
	t.Cleanup(func() { _ = s.interrupt() }) // the test may have done it
	_, err = fmt.Fscanf(bufio.NewReader(out), "export KUBECONFIG=%s\nexport TOWTANK_URL=%s\n", &s.kubeconfig, &s.url)
	s.Expect(err).NotTo(HaveOccurred())
	return s
}

func (s *server) interrupt() error {
	_ = s.process.Process.Signal(syscall.SIGINT)
	return s.process.Wait()
}

func (s *server) try(line string) (string, error) {
	words := strings.Fields(line)
	c := exec.Command(words[0], words[1:]...)
	c.Env = append(os.Environ(), "KUBECONFIG="+s.kubeconfig, "HOME="+filepath.Dir(s.kubeconfig))
	out, err := c.CombinedOutput()
	return string(out), err
}

func (s *server) run(line string) string {
	out, err := s.try(line)
	s.ExpectWithOffset(1, err).NotTo(HaveOccurred(), "%s: %s", line, out)
	return out
}

func (s *server) eventually(line string) AsyncAssertion {
	return s.EventuallyWithOffset(1, func() string { out, _ := s.try(line); return out }, "3m", "200ms")
}

// children returns the process IDs of the children of towtank serve, by program name.
func (s *server) children() map[string]int {
	found := map[string]int{}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", s.process.Process.Pid))
	for _, list := range lists {
		pids, _ := os.ReadFile(list)
		for _, pid := range strings.Fields(string(pids)) {
			name, _ := os.ReadFile("/proc/" + pid + "/comm")
			found[strings.TrimSpace(string(name))], _ = strconv.Atoi(pid)
		}
	}
	return found
}

func TestServe(t *testing.T) {
	s := start(t)
	s.Expect(os.Stat(s.kubeconfig)).To(HaveField("Mode()", os.FileMode(0o600)))
	s.run("helm install shop ../../examples/chart/shop")
	s.run("kubectl rollout status deployment/web --timeout=3m")
	s.run("kubectl run other --image=other")
	s.eventually("kubectl exec deployment/web -- curl db:5432").Should(HavePrefix("db-"))
	s.eventually("kubectl exec other -- curl db:5432").Should(ContainSubstring("exit code 28"))
	s.Expect(s.run(towtank(t) + " trace " + s.url + " default/other svc/default/db")).
		To(ContainSubstring("NetworkPolicy default/db"))

	// Drops are always recorded. The first observe command also makes the nodes record allowed connections for a
	// minute.
	observe := towtank(t) + " observe --url " + s.url
	// An early connection can also time out without a policy, before the client's node has the Service.
	denied := func() string {
		_, _ = s.try("kubectl exec other -- curl db:5432")
		return s.run(observe + " --for 1ms other")
	}
	s.Eventually(denied, "1m", "200ms").
		Should(MatchRegexp(`dropped +default/other -> default/db-\S+:5432/TCP.* by NetworkPolicy default/db`))
	s.run("kubectl exec deployment/web -- curl db:5432")
	s.Expect(s.run(observe + " --verdict allowed web")).
		To(MatchRegexp(`^\S+ +allowed +default/web-\S+ -> default/db-\S+:5432/TCP via svc/default/db:5432.*\n$`))

	withoutKey, _, _ := strings.Cut(s.url, "?")
	s.Expect(http.Get(withoutKey + "manifests.json")).To(HaveHTTPStatus(http.StatusForbidden))
	s.Expect(http.Get(withoutKey + "connections/n1")).To(HaveHTTPStatus(http.StatusForbidden))
	s.Expect(http.Post(withoutKey+"tank", "application/json", strings.NewReader("{}"))).
		To(HaveHTTPStatus(http.StatusForbidden))

	// The controller manager writes this when a node stops sending heartbeats. The kubelet must correct it.
	s.run(`kubectl patch pod other --subresource=status -p ` +
		`{"status":{"conditions":[{"type":"Ready","status":"False"}]}}`)
	s.run("kubectl wait --for=condition=Ready pod/other --timeout=3m")

	// The kubelet's port accepts only the API server.
	port := s.run("kubectl get node n1 -o jsonpath={.status.daemonEndpoints.kubeletEndpoint.Port}")
	anonymous := http.Client{Transport: &http.Transport{TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}}
	s.Expect(anonymous.Get("https://127.0.0.1:" + port + "/exec/default/other/other?command=ping&output=1")).
		To(HaveHTTPStatus(http.StatusForbidden))

	s.Expect(s.children()).To(HaveKey("kube-apiserver"))
	s.Expect(syscall.Kill(s.children()["kube-apiserver"], syscall.SIGKILL)).To(Succeed())
	s.eventually("kubectl scale deployment/web --replicas=4").Should(ContainSubstring("scaled"))
	s.eventually("kubectl get deployment/web -o jsonpath={.status.readyReplicas}").Should(Equal("4"))

	children := s.children()
	s.Expect(children).To(HaveLen(3))
	s.Expect(s.interrupt()).To(Succeed())
	s.Expect(filepath.Dir(s.kubeconfig)).NotTo(BeAnExistingFile())
	for name, pid := range children {
		s.Expect(syscall.Kill(pid, 0)).To(MatchError(syscall.ESRCH), name)
	}
}

// startAPIServer starts an API server without nodes.
func startAPIServer(t *testing.T) *server {
	towtank(t)
	s := &server{WithT: NewWithT(t)}
	plane, err := controlplane.Start(t.Context(), "10.96.0.0/16", false)
	s.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { s.Expect(plane.Stop()).To(Succeed()) })
	s.kubeconfig = plane.Kubeconfig
	return s
}

// A tank joins an API server that has a real node.
func TestJoin(t *testing.T) {
	host := startAPIServer(t)
	manifest := filepath.Join(t.TempDir(), "node.yaml")
	host.Expect(os.WriteFile(manifest, []byte("apiVersion: v1\nkind: Node\nmetadata: {name: real}\n"),
		0o600)).To(Succeed())
	host.run("kubectl create -f " + manifest)
	refusal, err := host.try(towtank(t) + " serve --kubeconfig " + host.kubeconfig)
	host.Expect(err).To(MatchError("exit status 2"))
	host.Expect(refusal).To(ContainSubstring("it has real nodes"))

	context := strings.TrimSpace(host.run("kubectl config current-context"))
	host.run("kubectl config set-context elsewhere --cluster=none")
	host.run("kubectl config use-context elsewhere")
	s := start(t, "--kubeconfig", host.kubeconfig, "--context", context, "--beside-real-nodes")
	host.run("kubectl config use-context " + context)

	refusal, _ = host.try(towtank(t) + " serve --beside-real-nodes --kubeconfig " + host.kubeconfig)
	host.Expect(refusal).To(ContainSubstring("another tank has joined it"))

	// A real controller manager would exit at these networks, and a real API server would dial these addresses.
	s.Expect(s.run("kubectl get node n1 -o jsonpath={.spec.podCIDRs}{.status.addresses[*].address}")).
		To(Equal("127.0.0.1"))

	// Pods that the API server rejects do not run.
	s.run("kubectl create namespace strict")
	s.run("kubectl label namespace strict pod-security.kubernetes.io/enforce=restricted")
	s.run("kubectl -n strict create deployment refused --image=refused")
	s.eventually("kubectl -n strict get deployment/refused -o jsonpath={.status.replicas}").Should(Equal("1"))

	s.run("helm install shop ../../examples/chart/shop")
	s.run("kubectl rollout status deployment/web --timeout=3m")
	s.eventually("kubectl exec web-0 -- wget -qO- db:5432").Should(Equal("db-0\n"))
	first := s.run("kubectl get pod db-0 -o jsonpath={.metadata.uid}")
	s.run("kubectl delete pod db-0 --wait=false") // it may wait for the next Pod of the name instead
	s.eventually("kubectl get pod db-0 -o jsonpath={.status.phase},{.metadata.uid}").
		Should(And(HavePrefix("Running,"), Not(HaveSuffix(first))))
	s.Expect(s.run("kubectl -n strict get deployment/refused -o jsonpath={.status.readyReplicas}")).To(BeEmpty())
	s.Expect(s.interrupt()).To(Succeed())
	s.Expect(s.kubeconfig).NotTo(BeAnExistingFile())
	s.Expect(host.run("kubectl get nodes,pods,endpointslices -o name")).To(Equal("node/real\n"))
	s.Expect(host.run("kubectl -n kube-system get leases -o name")).NotTo(ContainSubstring("towtank"))
}
