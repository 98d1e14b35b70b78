package judge

import (
	"testing"
	"time"

	"towtank/datapath"
	"towtank/datapath/openflow"
	"towtank/sim"
	"towtank/sim/dns"
	"towtank/sim/kube"
	"towtank/sim/packet"
)

const resolverService = `apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec: {clusterIP: 10.96.0.10, selector: {app: dns}, ports: [{port: 53, targetPort: 8080, protocol: UDP}]}
`

const domainPolicy = `apiVersion: policy.networking.k8s.io/v1beta1
kind: ClusterNetworkPolicy
metadata: {name: out}
spec:
  tier: Admin
  priority: 5
  subject: {pods: {namespaceSelector: {}, podSelector: {matchLabels: {app: client}}}}
  egress:
  - {action: Accept, to: [{domainNames: [api.example.com]}]}
  - {action: Deny, to: [{networks: [172.18.0.101/32]}]}
`

// worldWithDomainRule returns a world in which the Pod client on n1 may reach ext only by the name api.example.com.
func worldWithDomainRule(t *testing.T) (*sim.World, *Checker) {
	t.Helper()
	w, c := quietWorld(t)
	pod(t, w, "client", "n1", map[string]string{"app": "client"})
	labels := map[string]string{"app": "dns"}
	resolver := kube.PodConfig{Namespace: "kube-system", Name: "dns", Node: "n1", Labels: labels}
	if err := w.Kube.CreatePod(resolver); err != nil {
		t.Fatal(err)
	}
	apply(t, w, resolverService)
	apply(t, w, domainPolicy)
	settle(t, w)
	expectNoFailures(t, "with a domain rule", c.AfterSettle())
	return w, c
}

func fromClient(t *testing.T, w *sim.World, to string, port uint16, proto uint8) sim.Flow {
	t.Helper()
	client, err := w.PodSource("default/client")
	if err != nil {
		t.Fatal(err)
	}
	return sim.Flow{From: client, To: addr(to), Port: port, Proto: proto}
}

// lookUp lets the Pod client ask the resolver's ClusterIP for api.example.com. The answer lasts for a minute.
func lookUp(t *testing.T, w *sim.World) {
	t.Helper()
	record := dns.Address{Addr: addr("172.18.0.101"), TTL: time.Minute}
	zone := dns.Zone{"api.example.com": {Addresses: []dns.Address{record}}}
	exchange, err := zone.Ask("api.example.com", false, false, 512)
	if err != nil {
		t.Fatal(err)
	}
	result, err := w.Ask(fromClient(t, w, "10.96.0.10", dns.Port, packet.ProtoUDP), exchange)
	if err != nil || result.Verdict != sim.OK {
		t.Fatalf("lookup: %v, %v", result.Verdict, err)
	}
}

// restoreLostFlows adds those flows of the dump earlier that the switch of node n no longer has, as if its agent had
// failed to delete them.
func restoreLostFlows(n *sim.Node, earlier []datapath.Object) {
	present := map[datapath.Key]bool{}
	for _, o := range n.Switch().Dump() {
		present[o.Key()] = true
	}
	for _, o := range earlier {
		if _, isFlow := o.(*openflow.Flow); isFlow && !present[o.Key()] {
			n.Switch().ApplyBundle([]datapath.Op{{New: o}})
		}
	}
}

// An answer's TTL runs from the answer, and not from the next time that the Checker looks at it.
func TestExpiredAnswerExcusesNothing(t *testing.T) {
	w, c := worldWithDomainRule(t)
	w.AfterEffect = func() {}
	lookUp(t, w)
	settle(t, w)
	withAnswer := w.Node("n1").Switch().Dump()
	if err := w.Advance(10 * time.Minute); err != nil {
		t.Fatal(err)
	}
	settle(t, w)
	restoreLostFlows(w.Node("n1"), withAnswer)
	expectFailure(t, c.AfterSettle(), 8, "n1", "passes, though")
}

// An ordinary Service takes the resolver's ClusterIP. A settled node must not pass its replies to the agent.
func TestFormerResolverIsNotTrusted(t *testing.T) {
	w, c := worldWithDomainRule(t)
	withResolver := w.Node("n1").Switch().Dump()
	if err := w.Kube.Delete(kube.KindService, "kube-system", "kube-dns"); err != nil {
		t.Fatal(err)
	}
	apply(t, w, replace(resolverService, "kube-dns", "other"))
	settle(t, w)
	lookUp(t, w)
	expectNoFailures(t, "without a resolver", c.AfterSettle())
	restoreLostFlows(w.Node("n1"), withResolver)
	lookUp(t, w)
	expectFailure(t, c.Judge.Take(), 8, "n1", "the server is not trusted")
}
