package v1beta1

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/runtime"
	"sigs.k8s.io/yaml"
)

const full = `apiVersion: crd.antrea.io/v1beta1
kind: Egress
metadata:
  name: web
spec:
  appliedTo:
    namespaceSelector:
      matchLabels:
        env: prod
    podSelector:
      matchExpressions:
      - key: app
        operator: In
        values:
        - web
  bandwidth:
    burst: 20M
    rate: 10M
  egressIP: 172.18.0.50
  externalIPPool: pool
status:
  conditions:
  - lastTransitionTime: "2026-01-02T03:04:05Z"
    reason: Allocated
    status: "True"
    type: IPAllocated
  egressIP: 172.18.0.50
  egressNode: n2
`

// A manifest decodes strictly into the types and encodes to the same text: the names on the wire
// are right, and none is missing.
func TestWireNames(t *testing.T) {
	var e Egress
	if err := yaml.UnmarshalStrict([]byte(full), &e); err != nil {
		t.Fatal(err)
	}
	out, err := yaml.Marshal(&e)
	if err != nil {
		t.Fatal(err)
	}
	if d := cmp.Diff(full, string(out)); d != "" {
		t.Errorf("manifest changed (-written +read):\n%s", d)
	}
	pool := `{"kind":"ExternalIPPool","apiVersion":"crd.antrea.io/v1beta1","metadata":{"name":"p"},` +
		`"spec":{"ipRanges":[{"cidr":"10.0.0.0/24"},{"start":"10.1.0.1","end":"10.1.0.9"}],` +
		`"subnetInfo":{"gateway":"10.0.0.1","prefixLength":24,"vlan":10},"nodeSelector":{}},` +
		`"status":{"usage":{"total":9,"used":1}}}`
	var p ExternalIPPool
	if err := yaml.UnmarshalStrict([]byte(pool), &p); err != nil {
		t.Fatal(err)
	}
	got, _ := json.Marshal(&p)
	if d := cmp.Diff(pool, string(got)); d != "" {
		t.Errorf("pool changed (-written +read):\n%s", d)
	}
}

// A deep copy is equal and shares no memory that a writer could reach.
func TestDeepCopy(t *testing.T) {
	var e Egress
	if err := yaml.Unmarshal([]byte(full), &e); err != nil {
		t.Fatal(err)
	}
	e.Spec.EgressIPs, e.Status.EgressIPs = []string{"1.1.1.1"}, []string{"1.1.1.1"}
	c := e.DeepCopy()
	if d := cmp.Diff(&e, c); d != "" {
		t.Fatalf("copy differs:\n%s", d)
	}
	before, _ := json.Marshal(&e)
	c.Spec.AppliedTo.PodSelector.MatchExpressions[0].Values[0] = "x"
	c.Spec.AppliedTo.NamespaceSelector.MatchLabels["env"] = "x"
	c.Spec.Bandwidth.Rate = "x"
	c.Spec.EgressIPs[0] = "x"
	c.Status.EgressIPs[0] = "x"
	c.Status.Conditions[0].Status = corev1.ConditionFalse
	after, _ := json.Marshal(&e)
	if string(before) != string(after) {
		t.Error("writing to the copy changed the original")
	}

	p := &ExternalIPPool{Spec: ExternalIPPoolSpec{
		IPRanges: []IPRange{{CIDR: "10.0.0.0/24"}}, SubnetInfo: &SubnetInfo{VLAN: 1},
		NodeSelector: metav1.LabelSelector{MatchLabels: map[string]string{"a": "b"}},
	}}
	l := &ExternalIPPoolList{Items: []ExternalIPPool{*p}}
	lc := l.DeepCopyObject().(*ExternalIPPoolList)
	lc.Items[0].Spec.IPRanges[0].CIDR = "x"
	lc.Items[0].Spec.SubnetInfo.VLAN = 2
	lc.Items[0].Spec.NodeSelector.MatchLabels["a"] = "x"
	if p.Spec.IPRanges[0].CIDR == "x" || p.Spec.SubnetInfo.VLAN == 2 || p.Spec.NodeSelector.MatchLabels["a"] == "x" {
		t.Error("writing to the copy of the list changed the original")
	}
}

// Addresses reads either the single fields or the lists, and SetIPs writes to the same fields.
func TestAddresses(t *testing.T) {
	for _, c := range []struct {
		spec EgressSpec
		want string
	}{
		{EgressSpec{}, "[]"},
		{EgressSpec{EgressIP: "1.1.1.1"}, "[{1.1.1.1  egressIP externalIPPool}]"},
		{EgressSpec{ExternalIPPool: "a"}, "[{ a egressIP externalIPPool}]"},
		{EgressSpec{EgressIPs: []string{"1.1.1.1"}, ExternalIPPools: []string{"a", "b"}},
			"[{1.1.1.1 a egressIPs[0] externalIPPools[0]} { b egressIPs[1] externalIPPools[1]}]"},
	} {
		if got := fmt.Sprint(c.spec.Addresses()); got != c.want {
			t.Errorf("%+v: got %s, want %s", c.spec, got, c.want)
		}
		var ips []string
		for i := range c.spec.Addresses() {
			ips = append(ips, fmt.Sprintf("2.2.2.%d", i))
		}
		if len(ips) == 0 {
			continue
		}
		c.spec.SetIPs(ips)
		for i, a := range c.spec.Addresses() {
			if a.IP != ips[i] {
				t.Errorf("%+v: address %d is %q, want %q", c.spec, i, a.IP, ips[i])
			}
		}
	}
}

func TestScheme(t *testing.T) {
	s := runtime.NewScheme()
	if err := AddToScheme(s); err != nil {
		t.Fatal(err)
	}
	for _, k := range []string{"Egress", "EgressList", "ExternalIPPool", "ExternalIPPoolList"} {
		if _, err := s.New(SchemeGroupVersion.WithKind(k)); err != nil {
			t.Error(err)
		}
	}
}
