//go:build linux

package serve

import (
	"context"
	"fmt"
	"net/http"
	"net/netip"
	"strings"
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"k8s.io/apimachinery/pkg/types"
	clientcmdapi "k8s.io/client-go/tools/clientcmd/api"
	"k8s.io/klog/v2"

	"towtank/agent/apis/crd/v1beta1"
	"towtank/agent/boundary"
	"towtank/agent/pools"
	"towtank/agent/serviceip"
	"towtank/agent/shell"
	"towtank/internal/remote"
	"towtank/internal/serve/controlplane"
)

// startWithAgentManifests starts an API server with deploy/agent.yaml, two Nodes and an agent Pod on n1. No controller
// writes to it.
func startWithAgentManifests(t *testing.T) *server {
	towtank(t)
	plane, err := controlplane.Start(t.Context(), "10.96.0.0/16", false)
	s := &server{WithT: NewWithT(t)}
	s.Expect(err).NotTo(HaveOccurred())
	t.Cleanup(func() { s.Expect(plane.Stop()).To(Succeed()) })
	s.kubeconfig = plane.Kubeconfig
	s.run("kubectl apply -f ../../deploy/agent.yaml")
	s.apply(t, `{apiVersion: v1, kind: Node, metadata: {name: n1, labels: {pool: a}}}
---
{apiVersion: v1, kind: Node, metadata: {name: n2}}
---
apiVersion: v1
kind: Pod
metadata: {name: agent, namespace: kube-system}
spec: {nodeName: n1, serviceAccountName: towtank-agent, containers: [{name: agent, image: towtank}]}
`)
	return s
}

const boundToAgentPod = "--bound-object-kind=Pod --bound-object-name=agent"

// withToken returns a handle to the same server that authenticates as the agents' ServiceAccount. binding holds extra
// flags for kubectl create token.
func (s *server) withToken(t *testing.T, binding string) *server {
	token := strings.TrimSpace(s.run("kubectl -n kube-system create token towtank-agent " + binding))
	return &server{WithT: s.WithT, kubeconfig: s.login(t, func(a *clientcmdapi.AuthInfo) {
		*a = clientcmdapi.AuthInfo{Token: token}
	})}
}

const statusObjects = `apiVersion: v1
kind: Service
metadata: {name: pooled, annotations: {service.antrea.io/external-ip-pool: a}}
spec: {type: LoadBalancer, ports: [{port: 80}]}
---
{apiVersion: v1, kind: Service, metadata: {name: cloud}, spec: {type: LoadBalancer, ports: [{port: 80}]}}
---
apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata: {name: out}
spec: {appliedTo: {podSelector: {}}, egressIP: "FD00:0::50", externalIPPool: a}
---
{apiVersion: crd.antrea.io/v1beta1, kind: IPPool, metadata: {name: pods}, spec: {ipRanges: [{cidr: 10.50.0.0/16}]}}
---
apiVersion: v1
kind: Event
metadata: {name: others}
involvedObject: {kind: Node, name: n1}
source: {component: kubelet, host: n1}
`

func condition(name, status string) string {
	return fmt.Sprintf(`{"type":%q,"status":%q,"reason":"R","message":"m","lastTransitionTime":"2026-01-01T00:00:00Z"}`,
		name, status)
}

func conditions(list ...string) string { return `"conditions":[` + strings.Join(list, ",") + `]` }

func address(ip, pod, node string) string {
	return fmt.Sprintf(`{"ipAddress":%q,"phase":"Allocated","owner":{"pod":`+
		`{"name":%q,"namespace":"default","containerID":"c","node":%q}}}`, ip, pod, node)
}

func addresses(list ...string) string { return `"ipAddresses":[` + strings.Join(list, ",") + `]` }

// request is a write to the API. kubectl would read the object first, which a node's token may not.
type request struct{ method, path, body string }

var paths = map[string]string{
	"node": "/api/v1/nodes/", "svc": "/api/v1/namespaces/default/services/",
	"egress": "/apis/crd.antrea.io/v1beta1/egresses/", "ippool": "/apis/crd.antrea.io/v1beta1/ippools/",
}

const events = "/api/v1/namespaces/default/events"

// patch returns a request that patches the status subresource of object, which is written as KIND/NAME.
func patch(object, body string) request {
	kind, name, _ := strings.Cut(object, "/")
	return request{http.MethodPatch, paths[kind] + name + "/status", body}
}

func status(object string, fields ...string) request {
	return patch(object, `{"status":{`+strings.Join(fields, ",")+`}}`)
}

func event(component, host, node string) request {
	return request{http.MethodPost, events, fmt.Sprintf(`{"metadata":{"name":"e"},`+
		`"source":{"component":%q,"host":%q},"involvedObject":{"kind":"Node","name":%q}}`, component, host, node)}
}

func (s *server) send(t *testing.T, r request, dryRun bool) ([]byte, error) {
	c, err := remote.Connect(s.kubeconfig, "")
	s.Expect(err).NotTo(HaveOccurred())
	call := c.Kube.CoreV1().RESTClient().Verb(r.method).AbsPath(r.path).Body([]byte(r.body))
	call.SetHeader("Content-Type", "application/json").SetHeader("Accept", "application/json")
	if r.method == http.MethodPatch {
		call.SetHeader("Content-Type", string(types.MergePatchType))
	}
	if dryRun {
		call.Param("dryRun", metav1.DryRunAll)
	}
	result := call.Do(t.Context())
	body, _ := result.Raw() // result.Error returns the server's message
	return body, result.Error()
}

// attempt sends r as a dry run with the credentials of token. For statuses that the agent may update but not patch, it
// first computes the patched object with the credentials of s, and sends that as an update.
func (s *server) attempt(t *testing.T, token *server, r request) error {
	if strings.HasSuffix(r.path, "/status") && !strings.HasPrefix(r.path, paths["node"]) {
		patched, err := s.send(t, r, true)
		s.Expect(err).NotTo(HaveOccurred())
		r.method = http.MethodPut
		r.body = string(patched)
	}
	_, err := token.send(t, r, true)
	return err
}

const publicKey = `{"metadata":{"annotations":{"` + boundary.PublicKeyAnnotation + `":"a"}}}`

const transportAddress = `{"metadata":{"annotations":{"` + boundary.TransportAnnotation + `":"192.0.2.1"}}}`

func TestNodeToken(t *testing.T) {
	s := startWithAgentManifests(t)
	s.apply(t, statusObjects)
	ready := condition("Ready", "True")
	unavailable := condition("NetworkUnavailable", "True")
	allocated := condition("IPAllocated", "True")
	ofN2 := condition("Node/n2", "False")
	db := address("10.50.0.2", "db", "n2")
	for _, r := range []request{
		status("node/n1", conditions(ready, unavailable), `"addresses":[{"type":"InternalIP","address":"192.0.2.1"}]`),
		status("node/n2", conditions(ready, unavailable)),
		status("svc/pooled", conditions(allocated, condition("Others", "True"), ofN2),
			`"loadBalancer":{"ingress":[{"ip":"192.0.2.50","hostname":"n2"}]}`),
		status("egress/out", conditions(allocated, ofN2), `"egressNode":"n2","egressIP":"fd00::50"`),
		status("ippool/pods", addresses(db)),
	} {
		s.Expect(s.send(t, r, false)).Error().NotTo(HaveOccurred())
	}
	n1 := s.withToken(t, boundToAgentPod)
	available := conditions(ready, condition("NetworkUnavailable", "False"))
	s.Eventually(func() error { return s.attempt(t, n1, status("node/n2", available)) }, "1m", "200ms").
		Should(MatchError(ContainSubstring("only its own Node")))

	s.Expect(s.attempt(t, n1, patch("node/n1", transportAddress))).To(Succeed())

	balancer := func(fields string) request { return status("svc/pooled", `"loadBalancer":{"ingress":[`+fields+`]}`) }
	for r, why := range map[request]string{
		patch("node/n1", `{"metadata":{"labels":{"pool":"b"}}}`):                 "metadata",
		patch("node/n1", `{"metadata":{"labels":null}}`):                         "metadata",
		patch("node/n1", `{"metadata":{"annotations":{"a":"b"}}}`):               "metadata",
		patch("node/n2", transportAddress):                                       "only its own Node",
		patch("node/n2", publicKey):                                              "only its own Node",
		patch("svc/pooled", publicKey):                                           "metadata",
		patch("svc/pooled", `{"metadata":{"annotations":null}}`):                 "metadata",
		patch("node/n1", `{"metadata":{"finalizers":["example.com/a"]}}`):        "metadata",
		status("node/n1", `"addresses":[{"type":"InternalIP","address":"::2"}]`): "NetworkUnavailable",
		status("node/n1", `"addresses":null`):                                    "NetworkUnavailable",
		status("node/n1", `"capacity":{"cpu":"9"}`):                              "NetworkUnavailable",
		status("node/n1", conditions(condition("Ready", "False"), unavailable)):  "NetworkUnavailable",
		status("node/n1", conditions(unavailable)):                               "NetworkUnavailable",
		patch("svc/pooled", `{"metadata":{"labels":{"a":"b"}}}`):                 "metadata",
		status("svc/cloud", `"loadBalancer":{"ingress":[{"ip":"192.0.2.1"}]}`):   "from a pool",
		balancer(`{"ip":"192.0.2.1"}`):                                           "Service's address",
		balancer(`{"ip":"192.0.2.50"},{"ip":"192.0.2.1"}`):                       "Service's address",
		balancer(`{"ip":"192.0.2.50","hostname":"example.com"}`):                 "Service's address",
		balancer(`{"ip":"192.0.2.50","ipMode":"Proxy"}`):                         "Service's address",
		balancer(``): "Service's address",
		status("svc/pooled", conditions(allocated)):                                "only the conditions",
		status("egress/out", conditions(ofN2)):                                     "only the conditions",
		status("egress/out", conditions(allocated, condition("Node/n3", "False"))): "only the conditions",
		status("egress/out", conditions(allocated, ofN2,
			`{"type":"Address/fd00::50","status":"True","node":"n3"}`)): "another node",
		status("egress/out", `"egressNode":"n3"`):                             "another node",
		status("egress/out", `"egressIP":"192.0.2.1"`):                        "in the spec",
		status("egress/out", `"egressIPs":["fd00::50","192.0.2.1"]`):          "in the spec",
		status("ippool/pods", addresses()):                                    "its own node",
		patch("ippool/pods", `{"status":null}`):                               "its own node",
		status("ippool/pods", addresses(db, address("10.50.0.3", "a", "n2"))): "its own node",
		status("ippool/pods", addresses(address("10.50.0.2", "a", "n1"))):     "its own node",
		status("ippool/pods", addresses(db, address("10.50.0.2", "a", "n1"))): "another Pod has",
		event("kubelet", "n1", "n1"):                                          "its own Events",
		event("towtank-agent", "n2", "n1"):                                    "its own Events",
		event("towtank-agent", "n1", "n2"):                                    "its own Events",

		{http.MethodPatch, events + "/others", `{"source":{"component":"towtank-agent"}}`}: "its own Events",
	} {
		s.Expect(s.attempt(t, n1, r)).To(MatchError(MatchRegexp("denied request: .*"+why)), "%v", r)
	}
	s.Expect(s.attempt(t, s.withToken(t, ""), status("node/n1", available))).
		To(MatchError(ContainSubstring("not bound to a Pod")))

	agentWrites(t, s, n1)
	agentWritesLargePool(t, s, n1)
}

// agentWrites sends each kind of write with the agent's own client code.
func agentWrites(t *testing.T, admin, s *server) {
	api, err := shell.Connect(s.kubeconfig, "towtank-agent", "n1")
	s.Expect(err).NotTo(HaveOccurred())
	defer api.Close()
	q := shell.NewQueue()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	go q.Run(ctx)
	cluster := serviceip.Cluster{Cluster: shell.NewCluster(q, api.Kube, api.CRD, api.Recorder, nil, klog.Background())}
	await := func(call func(done func(runtime.Object, error))) runtime.Object {
		var o runtime.Object
		result := make(chan error)
		call(func(got runtime.Object, err error) {
			o = got
			result <- err
		})
		s.ExpectWithOffset(2, <-result).To(Succeed())
		return o
	}
	get := func(kind, name string) runtime.Object {
		return await(func(done func(runtime.Object, error)) { cluster.Get(kind, "", name, done) })
	}
	write := func(o runtime.Object) runtime.Object {
		return await(func(done func(runtime.Object, error)) { cluster.UpdateStatus(o, done) })
	}

	node := get(boundary.KindNode, "n1").(*corev1.Node)
	node.Status.Conditions[1] = corev1.NodeCondition{Type: corev1.NodeNetworkUnavailable, Status: corev1.ConditionFalse,
		Reason: "Towtank", LastHeartbeatTime: metav1.Now(), LastTransitionTime: metav1.Now()}
	node = write(node).(*corev1.Node)
	node.Annotations = map[string]string{boundary.PublicKeyAnnotation: "a"}
	node = write(node).(*corev1.Node)
	s.Expect(node.Annotations).To(HaveKeyWithValue(boundary.PublicKeyAnnotation, "a"))
	node.Annotations = nil
	s.Expect(write(node).(*corev1.Node).Annotations).NotTo(HaveKey(boundary.PublicKeyAnnotation))

	for name, ip := range map[string]string{"out": "fd00::50", "default/pooled": "192.0.2.50"} {
		eg := get(boundary.KindEgress, name).(*v1beta1.Egress)
		for _, holder := range []string{"n2", "", "n1"} { // report on n2, treat n2 as dead, then take over
			eg.Status.EgressNode = holder
			eg.Status.EgressIP = ip
			eg.Status.Conditions = eg.Status.Conditions[:1]
			for _, c := range []v1beta1.EgressConditionType{v1beta1.IPAssigned, v1beta1.NodeCondition + "n1"} {
				eg.Status.Conditions = append(eg.Status.Conditions, v1beta1.EgressCondition{Type: c,
					Status: corev1.ConditionTrue, Reason: "R", Message: holder, LastTransitionTime: metav1.Now()})
			}
			eg = write(eg).(*v1beta1.Egress)
			s.Expect(eg.Status.EgressNode).To(Equal(holder))
		}
	}

	pool := get(boundary.KindIPPool, "pods").(*v1beta1.IPPool)
	s.takeAndRelease(pool, func(next *v1beta1.IPPool) *v1beta1.IPPool { return write(next).(*v1beta1.IPPool) })

	for range 2 { // the second is a patch
		cluster.Record(boundary.Ref{Kind: boundary.KindNode, Name: "n1"}, "Warning", "Twice", "of its Node")
		cluster.Record(boundary.Ref{Kind: boundary.KindPod, Namespace: "kube-system", Name: "agent"}, "Normal", "Twice",
			"of a Pod")
	}
	admin.eventually("kubectl get events -A --field-selector=reason=Twice -o jsonpath={..count}").Should(Equal("2 2"))
}

// agentWritesLargePool checks that the policy stays within the API server's cost limits for a pool that is nearly as
// large as an object may be. Each write costs the server seconds of CPU time, so these requests do not have the agent's
// deadline, which would make the result depend on the load of the machine.
func agentWritesLargePool(t *testing.T, admin, s *server) {
	adminAPI, err := shell.Connect(admin.kubeconfig, "", "")
	s.Expect(err).NotTo(HaveOccurred())
	defer adminAPI.Close()
	agentAPI, err := shell.Connect(s.kubeconfig, "towtank-agent", "n1")
	s.Expect(err).NotTo(HaveOccurred())
	defer agentAPI.Close()

	onlyDB := status("ippool/pods", addresses(address("10.50.0.2", "db", "n2")))
	s.Expect(admin.send(t, onlyDB, false)).Error().NotTo(HaveOccurred())
	pool, err := adminAPI.CRD.IPPools().Get(t.Context(), "pods", metav1.GetOptions{})
	s.Expect(err).NotTo(HaveOccurred())
	for i, ip := 0, netip.MustParseAddr("10.50.1.0"); i < 8000; i, ip = i+1, ip.Next() {
		owner := &v1beta1.PodOwner{Namespace: "default", Name: fmt.Sprint("p", i), Node: fmt.Sprint("n", i%32)}
		pool.Status.IPAddresses = append(pool.Status.IPAddresses, v1beta1.IPAddressState{IPAddress: ip.String(),
			Phase: v1beta1.IPAddressAllocated, Owner: v1beta1.IPAddressOwner{Pod: owner}})
	}
	pool, err = adminAPI.CRD.IPPools().UpdateStatus(t.Context(), pool, metav1.UpdateOptions{})
	s.Expect(err).NotTo(HaveOccurred())

	s.takeAndRelease(pool, func(next *v1beta1.IPPool) *v1beta1.IPPool {
		written, err := agentAPI.CRD.IPPools().UpdateStatus(t.Context(), next, metav1.UpdateOptions{})
		s.Expect(err).NotTo(HaveOccurred())
		return written
	})
}

// takeAndRelease takes addresses for a new Pod on n1, and for the Pod db, which moves there from n2. It then releases
// all addresses of n1. It stores each step with the function write.
func (s *server) takeAndRelease(pool *v1beta1.IPPool, write func(*v1beta1.IPPool) *v1beta1.IPPool) {
	for _, pod := range []string{"new", "db"} {
		owner := v1beta1.IPAddressOwner{Pod: &v1beta1.PodOwner{Namespace: "default", Name: pod, Node: "n1"},
			StatefulSet: &v1beta1.StatefulSetOwner{Namespace: "default", Name: pod}}
		next, _, err := pools.Take(pool, pools.Claim{Owner: owner, Usable: func(netip.Addr) error { return nil }})
		s.Expect(err).NotTo(HaveOccurred())
		pool = write(next)
	}
	write(pools.Release(pool, func(o *v1beta1.PodOwner) bool { return o.Node == "n1" },
		func(*v1beta1.StatefulSetOwner) bool { return false }))
}
