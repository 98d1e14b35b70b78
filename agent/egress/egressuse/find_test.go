package egressuse

import (
	"testing"

	. "github.com/onsi/gomega"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/client-go/kubernetes/fake"
	"sigs.k8s.io/yaml"

	"towtank/agent/apis/crd/v1beta1"
)

func TestFind(t *testing.T) {
	pod := func(app string, hostNetwork bool) *corev1.Pod {
		meta := metav1.ObjectMeta{Namespace: "shop", Name: app, Labels: map[string]string{"app": app}}
		return &corev1.Pod{ObjectMeta: meta, Spec: corev1.PodSpec{HostNetwork: hostNetwork}}
	}
	shop := &corev1.Namespace{ObjectMeta: metav1.ObjectMeta{Name: "shop", Labels: map[string]string{"team": "a"}}}
	api := fake.NewSimpleClientset(shop, pod("web", false), pod("worker", false), pod("host", true))
	const (
		web        = "appliedTo: {podSelector: {matchLabels: {app: web}}}"
		team       = "appliedTo: {namespaceSelector: {matchLabels: {team: a}}}"
		network    = ", to: [{cidr: 203.0.113.0/24}]"
		half       = ", to: [{cidr: 203.0.113.0/24, except: [203.0.113.0/25]}]"
		overridden = "^Overridden all its Pods use the older Egress old$"
		used       = "^ $"
	)
	for _, c := range []struct{ older, olderNode, newer, want string }{
		{web, "n1", "appliedTo: {}", "^NoPods .*neither"},
		{web, "n1", "appliedTo: {namespaceSelector: {matchLabels: {team: b}}}", "no Namespace matches team=b"},
		{web, "n1", "appliedTo: {podSelector: {matchLabels: {app: host}}}", "^NoPods .*app=host"},
		{team, "n1", web, overridden},
		{team, "", web, used},
		{team + ", egressIP: 192.0.2.1", "", web + ", egressIP: 192.0.2.2", overridden},
		{web, "n1", team, used},
		{web, "n1", web + network, used},
		{web + network, "n1", web + half, overridden},
		{web + half, "n1", web + network, used},
		{web + ", egressIP: 'fd00::1'", "n1", web + ", egressIP: 192.0.2.1", used},
	} {
		g := NewWithT(t)
		older := v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: "old", CreationTimestamp: metav1.Unix(1, 0)}}
		newer := v1beta1.Egress{ObjectMeta: metav1.ObjectMeta{Name: "new", CreationTimestamp: metav1.Unix(2, 0)}}
		older.Status.EgressNode = c.olderNode
		g.Expect(yaml.UnmarshalStrict([]byte("{"+c.older+"}"), &older.Spec)).To(Succeed())
		g.Expect(yaml.UnmarshalStrict([]byte("{"+c.newer+"}"), &newer.Spec)).To(Succeed())
		found, err := Find(t.Context(), api.CoreV1(), []v1beta1.Egress{newer, older}, false)
		g.Expect(err).NotTo(HaveOccurred())
		g.Expect(found["old"]).To(BeZero(), "%+v", c)
		g.Expect(found["new"].Reason+" "+found["new"].Message).To(MatchRegexp(c.want), "%+v", c)
		if c.olderNode == "" { // With strictEgress, the older Egress drops the traffic.
			g.Expect(Find(t.Context(), api.CoreV1(), []v1beta1.Egress{newer, older}, true)).
				To(HaveKeyWithValue("new", HaveField("Reason", "Overridden")))
		}
	}
}
