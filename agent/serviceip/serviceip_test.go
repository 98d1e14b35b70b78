package serviceip

import (
	"testing"

	"github.com/google/go-cmp/cmp"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"

	"towtank/agent/apis/crd/v1beta1"
)

func service(pool, requestedIP, ingressIP, node string, conditions ...metav1.Condition) *corev1.Service {
	svc := &corev1.Service{ObjectMeta: metav1.ObjectMeta{Namespace: "shop", Name: "web"}}
	svc.Spec.Type = corev1.ServiceTypeLoadBalancer
	svc.Spec.LoadBalancerIP = requestedIP
	if pool != "" {
		svc.Annotations = map[string]string{PoolAnnotation: pool}
	}
	if ingressIP != "" {
		svc.Status.LoadBalancer.Ingress = []corev1.LoadBalancerIngress{{IP: ingressIP, Hostname: node}}
	}
	svc.Status.Conditions = conditions
	return svc
}

var (
	allocated = metav1.Condition{Type: string(v1beta1.IPAllocated), Status: metav1.ConditionTrue}
	refused   = metav1.Condition{Type: string(v1beta1.IPAllocated), Status: metav1.ConditionFalse}
	others    = metav1.Condition{Type: "example.com/Seen", Status: metav1.ConditionTrue}
)

// TestEgress checks how a Service is converted for the controller and for agents.
func TestEgress(t *testing.T) {
	for name, c := range map[string]struct {
		svc               *corev1.Service
		controller, agent string // pool, address and node; "" if there is no Egress
	}{
		"no pool": {service("", "", "192.0.2.1", "", others), "", ""},
		"new":     {service("pool", "", "", ""), "pool  ", "pool  "},
		"held": {
			service("pool", "", "192.0.2.1", "n1", allocated),
			"pool 192.0.2.1 n1", "pool 192.0.2.1 n1",
		},
		"asks for what it has": {
			service("pool", "192.0.2.1", "192.0.2.1", "n1", allocated),
			"pool 192.0.2.1 n1", "pool 192.0.2.1 n1",
		},
		"asks for another one": {
			service("pool", "192.0.2.2", "192.0.2.1", "n1", allocated),
			"pool 192.0.2.2 ", "pool 192.0.2.1 n1",
		},
		"asks for what it cannot get": {service("pool", "192.0.2.2", "", "", refused), "pool 192.0.2.2 ", "pool  "},
		"has one of another balancer": {service("pool", "", "192.0.2.1", ""), "pool  ", "pool  "},
		"held by 10.0.0.1": {
			service("pool", "", "192.0.2.1", "node-10.0.0.1", allocated),
			"pool 192.0.2.1 10.0.0.1", "pool 192.0.2.1 10.0.0.1",
		},
		"held by node-1": {
			service("pool", "", "192.0.2.1", "node-1", allocated),
			"pool 192.0.2.1 node-1", "pool 192.0.2.1 node-1",
		},
		"names no pool any more": {service("", "", "192.0.2.1", "n1", allocated), " 192.0.2.1 n1", ""},
	} {
		t.Run(name, func(t *testing.T) {
			for by, want := range map[Reader]string{Controller: c.controller, Agent: c.agent} {
				got := ""
				if eg := Egress(c.svc, by); eg != nil {
					got = eg.Spec.ExternalIPPool + " " + eg.Spec.EgressIP + " " + eg.Status.EgressNode
				}
				if got != want {
					t.Errorf("reader %d: got %q, want %q", by, got, want)
				}
			}
		})
	}
}

// TestSetStatus checks that the state of an Egress is copied to its Service, and that foreign conditions are kept.
func TestSetStatus(t *testing.T) {
	for name, c := range map[string]struct {
		before *corev1.Service
		change func(*v1beta1.Egress)
		after  *corev1.Service
	}{
		"nothing": {
			before: service("pool", "", "192.0.2.1", "n1", others, allocated), change: func(*v1beta1.Egress) {},
			after: service("pool", "", "192.0.2.1", "n1", others, allocated),
		},
		"it moves": {
			before: service("pool", "", "192.0.2.1", "n1", allocated),
			change: func(eg *v1beta1.Egress) { eg.Status.EgressNode = "n2" },
			after:  service("pool", "", "192.0.2.1", "n2", allocated),
		},
		"it moves to a node that is named by its address": {
			before: service("pool", "", "192.0.2.1", "n1", allocated),
			change: func(eg *v1beta1.Egress) { eg.Status.EgressNode = "10.0.0.1" },
			after:  service("pool", "", "192.0.2.1", "node-10.0.0.1", allocated),
		},
		"it is taken back": {
			before: service("pool", "", "192.0.2.1", "n1", allocated, others),
			change: func(eg *v1beta1.Egress) {
				eg.Spec.EgressIP = ""
				eg.Status.Conditions = nil
			},
			after: service("pool", "", "", "", others),
		},
		"another balancer's, and the pool has none": {
			before: service("pool", "", "192.0.2.1", ""),
			change: func(eg *v1beta1.Egress) {
				eg.Status.Conditions = []v1beta1.EgressCondition{
					{Type: v1beta1.IPAllocated, Status: corev1.ConditionFalse},
				}
			},
			after: service("pool", "", "192.0.2.1", "", refused),
		},
		"what is asked for cannot be had": {
			before: service("pool", "192.0.2.9", "192.0.2.1", "n1", allocated),
			change: func(eg *v1beta1.Egress) {
				eg.Status.Conditions = []v1beta1.EgressCondition{
					{Type: v1beta1.IPAllocated, Status: corev1.ConditionFalse},
				}
			},
			after: service("pool", "192.0.2.9", "", "", refused),
		},
	} {
		t.Run(name, func(t *testing.T) {
			eg := Egress(c.before, Controller)
			c.change(eg)
			setStatus(c.before, eg)
			if len(c.before.Status.Conditions) == 0 {
				c.before.Status.Conditions = nil
			}
			if d := cmp.Diff(c.after, c.before); d != "" {
				t.Errorf("-want +got\n%s", d)
			}
		})
	}
}
