package cli_test

import (
	"encoding/json"
	"fmt"
	"io/fs"
	"net/http"
	"net/http/httptest"
	"os"
	"path"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	. "github.com/onsi/gomega"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/internal/try/plan"
	"towtank/lib/manifest"
)

// denyAPI blocks all connections to the Pods of the Service api.
const denyAPI = "---\n{apiVersion: networking.k8s.io/v1, kind: NetworkPolicy, metadata: {name: deny-api}, " +
	"spec: {podSelector: {matchLabels: {app: api}}}}\n"

// fakeCluster is an API server that returns one object per page. Like RBAC, it denies a request before it checks
// whether the resource exists.
type fakeCluster struct {
	lists  map[string]string // YAML, by the path of the resource
	status map[string]int    // by path

	mu    sync.Mutex
	asked []string
}

func newFakeCluster() *fakeCluster {
	client := object("Pod", "client-1-x, namespace: default, uid: c, ownerReferences: [{kind: ReplicaSet, name: "+
		"client-1, "+
		"uid: rs}]", "spec: {nodeName: n1, containers: [{name: c, image: c, envFrom: [{configMapRef: {name: "+
		"settings}}, "+
		"{configMapRef: {name: gone}}, {secretRef: {name: key}}]}]}, status: {phase: Running}")
	replicaSet := func(name, uid string) string {
		return fmt.Sprintf("---\n{apiVersion: apps/v1, kind: ReplicaSet, metadata: {name: %s, uid: %s}, spec: "+
			"{selector: {matchLabels: {app: %[1]s}}, %[3]s}}\n", name, uid, template(name, at81))
	}
	return &fakeCluster{status: map[string]int{}, lists: map[string]string{
		"/api/v1/namespaces": object("Namespace", "default, uid: ns", ""),
		"/api/v1/nodes":      object("Node", "n1, uid: n1", ""),
		"/api/v1/pods":       client + dumped("api", "namespace: default,", "n1", ""),
		"/api/v1/services":   service("api", ""),
		"/api/v1/namespaces/default/configmaps/settings": object("ConfigMap", "settings", "data: {A: sesame}"),

		"/apis/apps/v1/replicasets":                  replicaSet("client-1", "rs") + replicaSet("unused", "other"),
		"/apis/networking.k8s.io/v1/networkpolicies": "",
		"/apis/networking.k8s.io/v1/ingresses":       "",
	}}
}

func (c *fakeCluster) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	c.mu.Lock()
	defer c.mu.Unlock()
	at := r.URL.Path
	c.asked = append(c.asked, r.Method+" "+at)
	w.Header().Set("Content-Type", "application/json")
	var groups metav1.APIGroupList
	var resources metav1.APIResourceList
	for list := range c.lists {
		if parts := strings.Split(list, "/"); parts[1] == "apis" {
			groups.Groups = append(groups.Groups,
				metav1.APIGroup{Name: parts[2], Versions: []metav1.GroupVersionForDiscovery{{Version: parts[3]}}})
			if path.Dir(list) == at {
				resources.APIResources = append(resources.APIResources, metav1.APIResource{Name: parts[4]})
			}
		}
	}
	text, exists := c.lists[at]
	objects := manifest.Read([]byte(text)).Objects
	next, _ := strconv.Atoi(r.FormValue("continue"))
	switch {
	case c.status[at] != 0:
		w.WriteHeader(c.status[at])
	case at == "/apis":
		_ = json.NewEncoder(w).Encode(groups)
	case resources.APIResources != nil:
		_ = json.NewEncoder(w).Encode(resources)
	case !exists && strings.Contains(at, "/configmaps/"):
		w.WriteHeader(http.StatusNotFound)
	case !exists:
		w.WriteHeader(http.StatusForbidden)
	case strings.Contains(at, "/configmaps/"):
		_, _ = w.Write(objects[0].JSON)
	case r.FormValue("limit") == "":
		w.WriteHeader(http.StatusBadRequest)
	case next == len(objects):
		fmt.Fprint(w, `{"apiVersion": "v1", "kind": "List", "items": []}`)
	default:
		fmt.Fprintf(w, `{"apiVersion": "v1", "kind": "List", "metadata": {"continue": "%d"}, "items": [%s]}`, next+1,
			objects[next].JSON)
	}
}

// try runs the command with a default kubeconfig whose context "fake" points to c.
func (c *fakeCluster) try(t *testing.T, args ...string) (code int, said string) {
	server := httptest.NewServer(c)
	defer server.Close()
	config := fmt.Sprintf("clusters: [{name: c, cluster: {server: %q}}]\n"+
		"contexts: [{name: fake, context: {cluster: c}}]\n", server.URL)
	t.Setenv("KUBECONFIG", filepath.Join(dir(t, map[string]string{"config": config}), "config"))
	c.asked = nil
	code, out, errs := call(t, "", append([]string{"try", "--context", "fake"}, args...)...)
	return code, unwrapped(out) + errs
}

func TestTryReadsACluster(t *testing.T) {
	g := NewWithT(t)
	c := newFakeCluster()
	code, said := c.try(t)
	g.Expect(code).To(Equal(0), said)
	g.Expect(said).To(And(ContainSubstring("default/api:80"), ContainSubstring("default/client")))
	g.Expect(said).NotTo(MatchRegexp(`blocked|unused|sesame|may not|no NetworkPolicy`))
	g.Expect(c.asked).To(HaveEach(And(HavePrefix("GET "), Not(ContainSubstring("secret")),
		Not(HaveSuffix("/configmaps")))))
	g.Expect(c.asked).To(ContainElement("GET /api/v1/namespaces/default/configmaps/settings"))

	// Files are applied on top of the cluster, which is read only once for both sides of a comparison.
	once := slices.Clone(c.asked)
	files := dir(t, map[string]string{"deny.yaml": denyAPI, "harmless.yaml": deployment("new")})
	code, said = c.try(t, filepath.Join(files, "deny.yaml"), "--against", "cluster:")
	g.Expect(code).To(Equal(1), said)
	g.Expect(said).To(ContainSubstring("deny-api"))
	g.Expect(c.asked).To(Equal(once))
	code, said = c.try(t, filepath.Join(files, "harmless.yaml"), "--against", "cluster:")
	g.Expect(code).To(Equal(0), said)

	// Without files, the cluster is compared with a dump, which is not applied to it.
	dump := dir(t, map[string]string{"dump.yaml": c.lists["/api/v1/pods"] + c.lists["/api/v1/services"]})
	c.lists["/apis/networking.k8s.io/v1/networkpolicies"] = denyAPI
	code, said = c.try(t, "--against", dump)
	g.Expect(code).To(Equal(1), said)
	g.Expect(said).To(ContainSubstring("deny-api"))
}

func TestTryWithFewRights(t *testing.T) {
	const calico = "/apis/crd.projectcalico.org/v1/globalnetworkpolicies"
	for at, want := range map[string]int{
		"/api/v1/pods": 3, "/api/v1/namespaces": 3, "/api/v1/services": 3, calico: 3,
		"/apis/networking.k8s.io/v1/networkpolicies":                           3,
		"/apis/policy.networking.k8s.io/v1alpha2/clusternetworkpolicies":       3,
		"/apis/policy.networking.k8s.io/v1alpha1/adminnetworkpolicies":         3,
		"/apis/policy.networking.k8s.io/v1alpha1/baselineadminnetworkpolicies": 3,
		"/apis/cilium.io/v9/ciliumclusterwidenetworkpolicies":                  3,
		"/apis/crd.antrea.io/v1beta1/networkpolicies":                          3,

		"/api/v1/nodes": 0, "/apis/apps/v1/replicasets": 0, "/apis/gateway.networking.k8s.io/v1/httproutes": 0,
		"/apis/crd.antrea.io/v1beta1/egresses": 0, "/api/v1/namespaces/default/configmaps/settings": 0,
	} {
		g := NewWithT(t)
		c := newFakeCluster()
		c.lists[at] = ""
		c.status[at] = http.StatusForbidden
		code, said := c.try(t)
		g.Expect(code).To(Equal(want), "%s: %s", at, said)
		pattern := map[int]string{0: `Left out(?s:.*)%s\S* \(you may not`,
			3: `^missing rights: you may not list %s`}[want]
		g.Expect(said).To(MatchRegexp(pattern, path.Base(at)))
	}

	// Calico has two APIs for the same policies, and one is enough.
	g := NewWithT(t)
	c := newFakeCluster()
	c.lists[calico] = ""
	c.status[calico] = http.StatusForbidden
	c.lists["/apis/projectcalico.org/v3/globalnetworkpolicies"] = "{apiVersion: projectcalico.org/v3, " +
		"kind: GlobalNetworkPolicy, metadata: {name: all}, spec: {selector: all()}}"
	code, said := c.try(t)
	g.Expect(code).To(Equal(0), said)
	g.Expect(said).To(ContainSubstring("GlobalNetworkPolicy"))

	// A failing API must not be treated as an absent one.
	for _, at := range []string{"/apis", path.Dir(calico), calico} {
		c.status = map[string]int{at: http.StatusServiceUnavailable}
		code, said = c.try(t)
		g.Expect(code).To(Equal(3), "%s: %s", at, said)
	}
}

func TestTryNotesADumpWithoutPolicies(t *testing.T) {
	pods := dumped("api", "", "n1", "") + service("api", "")
	for input, want := range map[string]bool{pods: true, pods + denyAPI: false, api: false} {
		_, out, errs := call(t, input, "try", "-")
		if got := strings.Contains(unwrapped(out), "the cluster has no NetworkPolicy"); got != want || errs != "" {
			t.Errorf("noted: %v, want %v:\n%s%s", got, want, out, errs)
		}
	}
}

// A user who copies a command that leaves out the policies gets ✓ for connections that are blocked.
func TestEveryDumpCommandIsComplete(t *testing.T) {
	g := NewWithT(t)
	g.Expect(strings.Split(strings.Fields(plan.DumpCommand)[2], ",")).To(
		ContainElements("ns", "pods", "svc", "endpointslices", "netpol"))
	dump := regexp.MustCompile(`kubectl get [a-z][\w,.]*( +(-A|--all-namespaces|-n \S+))? +-o ?(yaml|json)\b`)
	root := os.DirFS("../../..")
	found := 0
	for _, top := range []string{"README.md", "docs", "cmd", "internal", "scenarios", "internal/view/page"} {
		g.Expect(fs.WalkDir(root, top, func(name string, e fs.DirEntry, err error) error {
			if err != nil || e.IsDir() || strings.HasSuffix(name, "_test.go") || strings.Contains(name, "testdata") {
				return err
			}
			data, err := fs.ReadFile(root, name)
			for _, command := range dump.FindAllString(string(data), -1) {
				found++
				g.Expect(command).To(Equal(plan.DumpCommand), name)
			}
			return err
		})).To(Succeed())
	}
	g.Expect(found).To(BeNumerically(">=", 4))
}
